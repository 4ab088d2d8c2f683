#!/usr/bin/env bash
# Runs the cluster of a topology file on this machine: PD and all nodes, until Ctrl-C.
#
#   --config FILE         the topology file [raft_config.example.json beside this script]
#   --workdir DIR         all directories and logs go there. Without it, the directories are those of --config,
#                         relative to it, and the rest goes to ./artifacts/cluster
#   --pd-listen ADDR      the address of PD [that of the file, or 127.0.0.1:2379]
#   --no-raft-debug-log   a short log; --raft-debug-log is the default
#   --insecure            for addresses that other machines can reach
#
# The program is $NOKV; else in a checkout the one that is built there; else nokv.
set -euo pipefail
here=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
config=$here/raft_config.example.json given='' pd='' debug=true insecure=false
usage() { sed -n '2,/^set /s/^# \?//p' "${BASH_SOURCE[0]}"; }
while [ $# -gt 0 ]; do
  case "$1" in
    --*=*) set -- "${1%%=*}" "${1#*=}" "${@:2}"; continue ;;
    --config) config=$(realpath "${2:?--config needs a file}"); shift ;;
    --workdir) given=${2:?--workdir needs a directory}; shift ;;
    --pd-listen) pd=${2:?--pd-listen needs an address}; shift ;;
    --raft-debug-log) debug=true ;;
    --no-raft-debug-log) debug=false ;;
    --insecure) insecure=true ;;
    -h | --help) usage; exit ;;
    *) usage >&2; exit 2 ;;
  esac
  shift
done

if [ -z "${NOKV:-}" ] && [ -f "$here/../../Cargo.toml" ]; then
  cargo build --manifest-path "$here/../../Cargo.toml" --bin nokv --features cluster
  NOKV=${CARGO_TARGET_DIR:-$here/../../../target}/debug/nokv
fi
nokv=$(command -v "${NOKV:-nokv}") || { echo "there is no program ${NOKV:-nokv}: set NOKV" >&2; exit 2; }
nokv=$(realpath "$nokv")
workdir=$(realpath -m "${given:-artifacts/cluster}")
# The example file may be in a read-only directory.
if [ "$config" = "$here/raft_config.example.json" ]; then given=$workdir; fi
stores=$("$nokv" config stores --config "$config")
if [ -z "$stores" ] || [ -z "$("$nokv" config regions --config "$config")" ]; then
  echo "$config needs stores and regions" >&2
  exit 2
fi
pd=${pd:-$("$nokv" config pd --config "$config" 2>/dev/null || echo 127.0.0.1:2379)}
(umask 077 && mkdir -p "$workdir")
cd "$(dirname "$config")"

names=() pids=()
# start NAME DIR ARGUMENTS...: DIR is what the file says, or "-".
start() {
  local name=$1 dir=$2
  shift 2
  if [ -n "$given" ] || [ "$dir" = - ]; then set -- "$@" --workdir "$workdir/$name"; fi
  (umask 077 && : >>"$workdir/$name.log")
  "$nokv" "$@" --insecure="$insecure" >>"$workdir/$name.log" 2>&1 &
  names+=("$name") pids+=($!)
}
trap 'jobs -pr | xargs -r kill 2>/dev/null || true; wait' EXIT
trap 'exit 0' INT TERM

start pd "$("$nokv" config pd --field workdir --config "$config" 2>/dev/null || echo -)" \
  pd --config "$config" --addr "$pd"
while read -r id _ _ _ _ dir _; do
  start "store-$id" "$dir" serve --raft-config "$config" --store-id "$id" --pd-addr "$pd" --raft-debug-log="$debug"
done <<<"$stores"

is_well=false
until $is_well; do
  sleep 0.3
  if "$nokv" cluster status --pd-addr "$pd" --wait --timeout 1s >/dev/null 2>&1; then is_well=true; fi
  for at in "${!pids[@]}"; do
    kill -0 "${pids[at]}" 2>/dev/null && continue
    echo "${names[at]} has ended: $(tail -n 1 "$workdir/${names[at]}.log")" >&2
    exit 1
  done
done
echo "the cluster runs: PD at $pd, logs in $workdir; Ctrl-C stops it"
wait
echo "all nodes have ended: see the logs in $workdir" >&2
exit 1
