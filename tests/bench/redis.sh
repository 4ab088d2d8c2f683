#!/usr/bin/env bash
# `nokv redis` beside redis-server with `appendfsync everysec`, under redis-benchmark. Prints the speed of NoKV divided by that of
# redis-server, and the processor time of redis-server divided by that of NoKV: medians of the rounds. Above 1, NoKV is ahead.
# The time of lrange includes the LPUSH commands with which redis-benchmark fills its list.
#
#   ./redis.sh NOKV [OPTIONS.toml]      ROUNDS=3 REQUESTS=200000 (five times as many in pipelines) TESTS=set,get,...
set -euo pipefail
[ $# -gt 0 ] || { echo "redis.sh NOKV [OPTIONS.toml]   NOKV is the path of an optimised nokv" >&2; exit 2; }
nokv=$(realpath "$1")
config=()
[ $# -lt 2 ] || config=(--config "$(realpath "$2")")
rounds=${ROUNDS:-3} requests=${REQUESTS:-200000}
tests=${TESTS:-ping_inline,ping_mbulk,set,get,incr,lpush,rpush,lpop,rpop,sadd,hset,spop,zadd,zpopmin,mset,lrange_100,lrange_300,lrange_500,lrange_600}

dir=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait; rm -r "$dir"' EXIT
ports=(26380 26379)
"$nokv" redis --workdir "$dir/nokv" --addr "127.0.0.1:${ports[0]}" "${config[@]}" >"$dir/nokv.log" 2>&1 &
pids+=($!)
redis-server --bind 127.0.0.1 --port "${ports[1]}" --dir "$dir" --save '' --appendonly yes --appendfsync everysec >"$dir/redis.log" &
pids+=($!)

# Nothing is written to a server that was there before.
for at in 0 1; do
  until redis-cli -p "${ports[at]}" info server 2>/dev/null | tr -d '\r' | grep -x "process_id:${pids[at]}" >/dev/null; do
    kill -0 "${pids[at]}" 2>/dev/null || { cat "$dir"/*.log >&2; exit 1; }
    sleep 0.1
  done
done

# Of a process and the children that it has waited for.
ticks() { awk '{ print $14 + $15 + $16 + $17 }' "/proc/$1/stat"; }

# fill SERVER TEST MEMBERS: adds at least so many, so that no pop meets an empty key.
fill() { redis-benchmark -p "${ports[$1]}" -r 1000000000 -t "$2" -P 16 -n $(($3 * 101 / 100)) --csv >/dev/null 2>&1; }

# measure SERVER TEST PIPELINE REQUESTS: prints requests a second, and ticks.
measure() {
  local before rate
  case $2 in spop) fill "$1" sadd "$4" ;; zpopmin) fill "$1" zadd "$4" ;; esac || { echo "the fill for $2 failed" >&2; exit 1; }
  before=$(ticks "${pids[$1]}")
  rate=$(redis-benchmark -p "${ports[$1]}" -c 50 -r 1000000 -d 100 -t "$2" -P "$3" -n "$4" --csv 2>/dev/null | tail -n 1 | cut -d'"' -f4) ||
    { echo "redis-benchmark failed in $2" >&2; exit 1; }
  echo "${rate:?redis-benchmark printed no speed}" $(($(ticks "${pids[$1]}") - before))
}

median() { sort -g | awk '{ all[NR] = $1 } END { printf "%10.2f", all[int((NR + 1) / 2)] }'; }

echo "First two million SETs to each server. Above 1, NoKV is ahead: in speed, and in processor time." >&2
for at in 0 1; do measure $at set 16 2000000 >/dev/null; done
printf '%-12s%10s%10s%10s%10s\n' '' speed time '-P 16' time
for test in ${tests//,/ }; do
  printf '%-12s' "$test"
  for pipeline in 1 16; do
    count=$((pipeline == 1 ? requests : 5 * requests))
    # These move ten and hundreds of values.
    case $test in mset) count=$((count / 5)) ;; lrange_*) count=$((count * 20 / ${test#lrange_})) ;; esac
    for _ in $(seq "$rounds"); do
      ours=$(measure 0 "$test" $pipeline $count)
      theirs=$(measure 1 "$test" $pipeline $count)
      echo "$ours $theirs"
    done >"$dir/rounds"
    awk '{ print $1 / $3 }' "$dir/rounds" | median
    awk '{ print $4 / $2 }' "$dir/rounds" | median
  done
  echo
done
