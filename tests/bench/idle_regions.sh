#!/usr/bin/env bash
# What idle regions cost: processor time and memory of three nodes, with one region and with many. Linux only.
#   tests/bench/idle_regions.sh NOKV [REGIONS [SECONDS]]
set -euo pipefail
nokv=$1 regions=${2:-1000} seconds=${3:-60}
dir=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}"; wait; rm -rf "$dir"' EXIT

read -ra nodes < <(python3 -c '
import socket
print(*("127.0.0.1:%d" % s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]))')
for id in 1 2 3; do
  peers=()
  for other in 1 2 3; do [ $other = $id ] || peers+=(--peer "$other=${nodes[other - 1]}"); done
  "$nokv" serve --workdir "$dir/$id" --store-id $id --addr "${nodes[id - 1]}" "${peers[@]}" >"$dir/$id.log" 2>&1 &
  pids+=($!)
done
at=--pd-addr=$(IFS=,; echo "${nodes[*]}")
"$nokv" cluster init "$at" >/dev/null

nanoseconds() { awk '{ sum += $1 } END { printf "%.0f", sum }' "/proc/$1"/task/*/schedstat; }

measure() {
  local before=() node
  "$nokv" cluster status --wait "$at"
  sleep 20
  for node in 0 1 2; do before+=("$(nanoseconds "${pids[node]}")"); done
  sleep "$seconds"
  for node in 0 1 2; do
    awk -v node=$((node + 1)) -v used=$(($(nanoseconds "${pids[node]}") - before[node])) -v seconds="$seconds" \
      '/^VmRSS/ { printf "node %d: %.2f %% of a core, %d MiB\n", node, used / seconds / 1e7, $2 / 1024 }' "/proc/${pids[node]}/status"
  done
}

measure
seq -f $'key-%06g\tvalue' 0 $((regions - 1)) | "$nokv" import "$at" --format tsv - >/dev/null
# Each round halves all regions.
for ((step = 16384; step > 0; step /= 2)); do
  seq -f key-%06g $step $((2 * step)) $((regions - 1)) | xargs -r -n 1 -P 64 "$nokv" cluster split "$at" >/dev/null
done
measure
