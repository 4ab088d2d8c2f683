#!/usr/bin/env bash
# Runs a command while no processor falls asleep. In a virtual machine, waking one can take longer than the sync or the message
# that wakes it. The loops run only where nothing else wants to.
#
#   ./awake.sh COMMAND [ARGUMENT...]
set -euo pipefail
[ $# -gt 0 ] || { echo "awake.sh COMMAND [ARGUMENT...]" >&2; exit 2; }
chrt --idle 0 true
loops=()
trap 'kill "${loops[@]}"' EXIT
for _ in $(seq "$(nproc)"); do
  # Each ends with this script, however that ends.
  chrt --idle 0 bash -c 'while [ -e "/proc/$1" ]; do for ((n = 0; n < 100000; n++)); do :; done; done' loop $$ &
  loops+=($!)
done
"$@"
