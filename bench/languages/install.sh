#!/usr/bin/env bash
# Installs what the benchmarks of other languages run into .cache/bench/languages: the server, this clone's two packages, and their peers.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$PWD/.cache/bench/languages
mkdir -p "$target"

# copy SOURCE NAME makes a folder in the target, so that no files of a build are left in the source.
copy() {
  rm -rf "${target:?}/$2"
  mkdir "$target/$2"
  tar -C "$1" --exclude node_modules --exclude dist -c . | tar -C "$target/$2" -x
}

install_python() {
  local python=$target/venv/bin/python
  "$python" -m pip --version >/dev/null 2>&1 || "${PYTHON:-python3}" -m venv --clear "$target/venv"
  "$python" -m pip install -q --disable-pip-version-check -r bench/languages/python/requirements.txt ./remote/python
  "$python" --version
}

# Graphile Worker needs Node.js 22.18.
has_node() {
  node -e 'const [major, minor] = process.versions.node.split(".").map(Number); process.exit(major * 100 + minor < 2218 ? 1 : 0)' 2>/dev/null
}

find_node() {
  has_node && return
  PATH=$target/conda/bin:$PATH
  has_node && return
  if ! command -v micromamba >/dev/null; then
    echo "Put Node.js 22.18 or later on the PATH, or micromamba, which can install it." >&2
    exit 1
  fi
  micromamba create -y -q -p "$target/conda" -c conda-forge nodejs=22
  hash -r
}

install_node() {
  find_node
  ln -sf "$(node -p process.execPath)" "$target/node"
  export npm_config_audit=false npm_config_fund=false npm_config_update_notifier=false npm_config_loglevel=error
  copy remote/typescript node-client
  copy bench/languages/node node-programs
  cd "$target/node-client"
  npm ci --ignore-scripts >/dev/null
  npm pack >/dev/null
  cd "$target/node-programs"
  npm ci --ignore-scripts >/dev/null
  npm install --no-save --ignore-scripts ../node-client/*.tgz >/dev/null
  echo "Node.js $(node --version)"
}

install_node &
installing_node=$!
go -C remote build -o "$target/countersign-server" ./cmd/countersign-server
install_python
wait "$installing_node"
