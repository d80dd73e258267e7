version: v2
clean: true
inputs:
  - directory: ../../../proto
plugins:
  - local: [go, run, google.golang.org/protobuf/cmd/protoc-gen-go]
    out: generated
  - local: [go, run, google.golang.org/grpc/cmd/protoc-gen-go-grpc]
    out: generated
