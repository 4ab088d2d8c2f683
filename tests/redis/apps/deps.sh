#!/usr/bin/env bash
# Installs the applications' packages from PyPI and npm unless they are there, and prints their directory.
# It holds `venv` and `node_modules`. NOKV_APPS_DEPS selects it; the default is target/apps-deps.
set -euo pipefail
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../..")
dir=$(realpath -m "${NOKV_APPS_DEPS:-${CARGO_TARGET_DIR:-$root/target}/apps-deps}")
mkdir -p "$dir"

if [ ! -x "$dir/venv/bin/celery" ] || [ ! -x "$dir/venv/bin/rq" ]; then
  python3 -m venv "$dir/venv"
  "$dir/venv/bin/pip" install --quiet --disable-pip-version-check redis 'celery[redis]' packaging rq
fi >&2
if [ ! -d "$dir/node_modules/bullmq" ] || [ ! -d "$dir/node_modules/socket.io" ]; then
  cp "$root/tests/redis/clients/package.json" "$dir"
  npm install --prefix "$dir" --silent --no-audit --no-fund
fi >&2
echo "$dir"
