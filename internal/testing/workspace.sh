#!/bin/sh
# Runs a command in a Go workspace of one module, and of the modules of this clone that it requires. Call it in the top
# folder:
#
#   sh internal/testing/workspace.sh brokers/kafka go -C brokers/kafka test ./...
#
# With -trimpath, the version of a required module is a part of the build cache's keys, so the nested modules would
# compile the library again. A module of a workspace has no version. One workspace for all modules would not do: it
# would raise the versions of their dependencies.
set -eu
module=$PWD/$1
shift

GOWORK=$("${GO:-go}" -C "$module" env GOWORK)
export GOWORK
if [ -z "$GOWORK" ]; then
  folder=$(mktemp -d)
  trap 'rm -rf "$folder"' EXIT
  GOWORK=$folder/go.work
  "${GO:-go}" work init "$module"
  sed -n 's,.* => \(\.[^ ]*\)$,\1,p' "$module/go.mod" | while read -r replacement; do
    "${GO:-go}" work use "$module/$replacement"
  done
fi
"$@"
