#!/bin/bash
# What deleted data costs reads: processor time of commands of the Redis server before and after a million deletes.
# Needs Linux and redis-cli. Usage: tests/bench/redis/deleted_data.sh target/release/nokv [DELETES]
set -eu
bin=$1 deletes=${2:-1000000}
dir=$(mktemp -d)
: >"$dir/log"
"$bin" redis --workdir "$dir/db" --addr 127.0.0.1:0 >"$dir/log" 2>&1 &
pid=$!
trap 'kill $pid; wait $pid || true; rm -rf "$dir"' EXIT
until port=$(grep -om1 '127\.0\.0\.1:[0-9]*' "$dir/log"); do kill -0 $pid; sleep 0.1; done
port=${port#*:}

cli() { redis-cli -p "$port" "$@"; }
# Nanoseconds of processor time of all threads, those that ended left out.
used() { awk '{ n += $1 } END { printf "%.0f", n }' /proc/$pid/task/*/schedstat; }
# Microseconds for each of 20 runs of a command, background work of that time included.
cost() {
  local before
  before=$(used)
  cli -r 20 "$@" >/dev/null
  echo $((($(used) - before) / 20000))
}
row() { printf '%-24s %10s %10s %10s %10s\n' "$@"; }
measure() { row "$1" "$(cost SCAN 0)" "$(cost ZRANGE window 0 9)" "$(cost LPOP list)" "$(cost ZPOPMIN queue)"; }
# $1 elements wait at the end of the list and of the queue, and 10 are in the window.
fill() {
  awk -v n="$1" 'BEGIN { for (i = 1; i <= n; i++) printf "RPUSH list %d\r\nZADD queue %d job:%d\r\n", i, 2000000 + i, i
    for (i = 1; i <= 10; i++) printf "ZADD window %d last:%d\r\n", 2000000 + i, i }' | cli --pipe >/dev/null
}

row 'us of processor time' 'SCAN 0' 'ZRANGE' 'LPOP' 'ZPOPMIN'
cli SET zebra 1 >/dev/null
fill 100
measure 'before'
# A quarter each: locks, a list that moves on, a queue by score, a sliding window.
awk -v n=$((deletes / 4)) 'BEGIN { for (i = 1; i <= n; i++) {
  printf "SET lock:%d 1\r\nDEL lock:%d\r\nRPUSH list %d\r\nLPOP list\r\n", i, i, i
  printf "ZADD queue %d job:%d\r\nZPOPMIN queue\r\nZADD window %d seen:%d\r\n", i, i, i, i
  if (i % 100 == 0) printf "ZREMRANGEBYSCORE window -inf %d\r\n", i
} }' | cli --pipe >/dev/null
fill 100
measure 'after, at once'
sleep 3
measure 'after, 3 s later'
