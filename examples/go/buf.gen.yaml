version: v2
clean: true
inputs:
  - directory: ../../proto
plugins:
  - local: [go, tool, protoc-gen-go]
    out: generated
  - local: [go, tool, protoc-gen-go-grpc]
    out: generated
