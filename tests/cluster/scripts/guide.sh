#!/usr/bin/env bash
# guide.sh NOKV: runs the shell and Node.js examples of docs/programs.md as written, on three nodes.
# Needs Node.js 26, the network for npm, and grpcurl. With `buf` on the path, it also lints the .proto file.
set -euo pipefail
nokv=$(realpath "$1")
root=$(realpath "$(dirname "${BASH_SOURCE[0]}")/../../..")
protos=$root/host/cluster/proto/proto
if command -v buf >/dev/null; then (cd "$protos" && buf lint --path nokv_api); fi

dir=$(mktemp -d)
cd "$dir"
"$nokv" cluster --workdir data --redis-addr 127.0.0.1:0 >log 2>&1 &
trap 'kill $!; wait; rm -rf "$dir"' EXIT
for _ in $(seq 600); do
  ! grep -q 'lists all addresses' log || break
  sleep 0.1
done
NOKV_CLUSTER=$(node -p 'require("./data/cluster.json").nodes.map((node) => node.addr).join()')
export NOKV_CLUSTER

blocks() { awk -v fence="\`\`\`$1" '/^```/ { inside = $0 == fence; next } inside' "$root/docs/programs.md"; }

blocks bash | bash -euo pipefail >shell.out
[ "$(grep -c '"committed": true' shell.out) $(grep -c '"d29ybGQ="' shell.out) $(grep -c failedKey shell.out)" = "2 2 1" ]
[ "$("$nokv" get hello)" = world ]

blocks js >app.mjs
cp "$protos/nokv_api/v1/kv.proto" .
npm install --silent --no-audit --no-fund @grpc/grpc-js @grpc/proto-loader
node app.mjs | diff - <(sed -n 's|^console\.log(.*// ||p' app.mjs)
[ "$("$nokv" get alan) $("$nokv" get report)" = "30 done" ]
echo "the examples of docs/programs.md work"
