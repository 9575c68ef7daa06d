#!/bin/sh
# Writes the Python code for store.proto into a folder. `make generate-python` runs it, with the tools of requirements-dev.txt in PATH.
set -eu
python -m grpc_tools.protoc -I "$(dirname "$0")/../proto" --py_out="$1" --py_opt=init_files=false --connectrpc_out="$1" countersign/v1/store.proto
echo '"""The generated code of store.proto: the messages in store_pb, and the clients in store_connect."""' >"$1/countersign/v1/__init__.py"
