# xtask/grpc/protos.py runs these checks, and excuses the names that are already released.
version: v2
modules:
  - path: .
    excludes: [duramen/internal]
lint:
  use: [STANDARD]
  disallow_comment_ignores: true
breaking:
  use: [FILE]
