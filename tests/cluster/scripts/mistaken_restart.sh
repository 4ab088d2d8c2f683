#!/usr/bin/env bash
# A cluster below version 8 must be stopped for an upgrade. This restarts its nodes one by one instead, under load, and checks that
# every acknowledged write is there afterwards.
#
#   tests/cluster/scripts/mistaken_restart.sh OLD_BINARY NEW_BINARY
#
# `.ci/full upgrade` builds both programs, and runs this script.
set -euo pipefail
export LC_ALL=C
[[ $# = 2 ]] || { echo "usage: $0 OLD_BINARY NEW_BINARY" >&2; exit 2; }
old=$(realpath "$1") new=$(realpath "$2")
dir=$(mktemp -d)
cd "$dir"
declare -A pid
host=127.0.0.241
nodes=$host:20161,$host:20162,$host:20163

finish() {
  local code=$?
  kill "${pid[@]}" 2>/dev/null || true
  wait
  if ((code == 0)); then rm -rf "$dir"; else echo "FAILED; logs and data are in $dir" >&2; fi
}
trap finish EXIT
fail() { echo "$*" >&2; exit 1; }

# node NUMBER BINARY
node() {
  local other peers=()
  for other in 1 2 3; do
    [[ $other = "$1" ]] || peers+=(--peer "$other=$host:2016$other")
  done
  "$2" serve --workdir "n$1" --store-id "$1" --addr "$host:2016$1" "${peers[@]}" >>"$1.log" 2>&1 &
  pid[$1]=$!
}

stop() { kill "${pid[$1]}"; wait "${pid[$1]}" || true; unset "pid[$1]"; }

# load NAME BINARY: the keys fall into both regions.
load() {
  local n=0 key
  while sleep 0.05; do
    n=$((n + 1))
    key=$((n % 2 * 9))-$1-$n
    if timeout 3 "$2" set --pd-addr "$nodes" "$key" "$n"; then printf '%s\t%s\n' "$key" "$n" >>acked; fi
  done >>load.log 2>&1
}

# One side always has a majority, so writes must go on.
await_writes() {
  local end=$((SECONDS + 120)) wanted=$(($(wc -l <acked) + 30))
  until (($(wc -l <acked) >= wanted)); do
    ((SECONDS < end)) || fail "$1: the cluster takes no writes"
    sleep 0.2
  done
  printf '%4d s  %s: %d writes\n' $SECONDS "$1" "$(wc -l <acked)"
}

for n in 1 2 3; do node $n "$old"; done
"$old" cluster init --pd-addr "$nodes" >/dev/null
"$old" cluster split 5 --pd-addr "$nodes" >/dev/null
"$old" cluster status --wait --pd-addr "$nodes" >/dev/null
touch acked
load old "$old" &
pid[old]=$!
load new "$new" &
pid[new]=$!
await_writes "all old"

for n in 1 2 3; do
  stop $n
  node $n "$new"
  await_writes "node $n new"
done
stop old
stop new

"$new" cluster status --wait --pd-addr "$nodes" >report
grep -qE "cluster version [89]" report || fail "$(<report)"
"$new" scan --pd-addr "$nodes" | sort >found
[[ -z $(sort acked | comm -23 - found) ]] || fail "acknowledged writes are missing"

stop 1
if timeout 20 "$old" serve --workdir n1 --store-id 1 --addr "$host:20161" >refusal 2>&1; then fail "the old program ran"; fi
grep -qE "form(at)? [89]" refusal || fail "the old program has not refused the disk: $(<refusal)"
echo "all $(wc -l <acked) acknowledged writes are there"
