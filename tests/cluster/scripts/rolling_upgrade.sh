#!/usr/bin/env bash
# Upgrades a cluster of three nodes and its Redis server one by one, under load, and checks at each stage that every
# acknowledged write is there. On the way, snapshots pass between the two builds in both directions, and one upgrade is undone.
# Large hashes are created and changed at every stage.
#
#   tests/cluster/scripts/rolling_upgrade.sh OLD_BINARY NEW_BINARY
#
# `.ci/full upgrade` builds both programs, and runs this script.
set -euo pipefail
shopt -s nullglob
export LC_ALL=C
[[ $# = 2 ]] || { echo "usage: $0 OLD_BINARY NEW_BINARY" >&2; exit 2; }
old=$(realpath "$1") new=$(realpath "$2")
dir=$(mktemp -d)
cd "$dir"
declare -A pid addr

finish() {
  local code=$?
  kill "${pid[@]}" 2>/dev/null || true
  wait
  if ((code == 0)); then rm -rf "$dir"; else echo "FAILED; logs and data are in $dir" >&2; fi
}
trap finish EXIT
fail() { echo "$*" >&2; exit 1; }
say() { printf '%4d s  %s\n' $SECONDS "$*"; }

# Repeats a command until it succeeds.
eventually() {
  local end=$((SECONDS + 120))
  until "$@" >last.out 2>&1; do
    ((SECONDS < end)) || fail "never succeeded: $*: $(<last.out)"
    sleep 0.2
  done
}

# start NAME COMMAND...: a server takes a free port at its first start, and keeps it.
start() {
  local name=$1
  : >"$name.out"
  "${@:2}" --addr "${addr[$name]:-127.0.0.1:0}" >>"$name.out" 2>>"$name.log" &
  pid[$name]=$!
  eventually grep -oE '127\.0\.0\.1:[0-9]+' "$name.out"
  addr[$name]=$(tail -1 last.out)
}

stop() { kill "${pid[$1]}"; wait "${pid[$1]}" || fail "$1 did not end well"; unset "pid[$1]"; }

# node NUMBER BINARY [FLAGS...]
node() {
  local other peers=()
  for other in 1 2 3; do
    [[ $other = "$1" || -z ${addr[$other]:-} ]] || peers+=(--peer "$other=${addr[$other]}")
  done
  start "$1" "$2" serve --workdir "n$1" --store-id "$1" "${peers[@]}" "${@:3}"
}

cluster() { "$new" cluster "$@" --pd-addr "$nodes"; }

# ask ADDRESS TEXT: prints the answer, up to a line END or the end of the connection.
ask() (
  exec 3<>"/dev/tcp/${1/://}" || exit
  printf '%b' "$2" >&3
  timeout 60 sed -n 's/\r//; /^END$/q; p' <&3
)

# Prints the values of a reply, one on each line.
redis() { ask "${addr[redis]}" "$*\r\nECHO END\r\n" | sed '/^[$*]/d'; }

write_old() { "$old" set --pd-addr "$nodes" "c$1" "$1" && printf 'c%s\t%s\n' "$1" "$1" >&4; }
write_new() { "$new" set --pd-addr "$nodes" "k$1" "$1" && printf 'k%s\t%s\n' "$1" "$1" >&4; }
write_string() { [[ $(redis SET "r$1" "$1") = +OK ]] && printf 'r%s\t%s\n' "$1" "$1" >&4; }
write_list() { [[ $(redis RPUSH list "$1") = :* ]] && echo "$1" >&4; }
writers=(old new string list)

load() {
  local n=0
  while sleep 0.2; do "write_$1" $((++n)) || echo "$1 $n" >>failed; done 4>>"$1.acked" >>load.log 2>&1
}

# The file hashes/KEY holds the expected lines `FIELD VALUE` of a hash.
mkdir hashes
stage=0
is_counted() { [[ $(redis "$@") = :* ]]; }

# set_fields KEY FIRST LAST: the values name the stage. A repeated attempt has the same effect.
set_fields() {
  seq "$2" "$3" | sed "s/.*/f& $1-$stage-&/" >fields
  eventually is_counted HSET "$1" "$(tr '\n' ' ' <fields)"
  touch "hashes/$1"
  sort -suk1,1 -o "hashes/$1" fields "hashes/$1"
}

# Overwrites, adds and deletes fields in all hashes, so that they grow past the limits of their layouts. Then creates more.
write_hashes() {
  local file size
  stage=$((stage + 1))
  for file in hashes/*; do
    set_fields "${file#*/}" $((stage * 5)) $((stage * 5 + 9))
    set_fields "${file#*/}" $((stage * 1000)) $((stage * 1000 + 19))
    eventually is_counted HDEL "${file#*/}" "f$stage"
    sed -i "/^f$stage /d" "$file"
  done
  for size in 100 300 500; do set_fields "hash$stage-$size" 1 $size; done
}

check_hashes() {
  local file key field value
  for file in hashes/*; do
    key=${file#*/}
    redis HGETALL "$key" | paste -d' ' - - | sort >fields.found
    cmp -s "$file" fields.found || fail "$1: $key has wrong contents"
    [[ $(redis HLEN "$key") = ":$(wc -l <"$file")" ]] || fail "$1: $key has a wrong length"
    read -r field value < <(tail -1 "$file")
    [[ $(redis HGET "$key" "$field") = "$value" ]] || fail "$1: $key has a wrong field $field"
  done
}

has_more() { (($(wc -l <"$1") > $2)); }

check() {
  local writer binary
  cluster status --wait >last.out || fail "$1: $(<last.out)"
  for writer in "${writers[@]}"; do eventually has_more "$writer.acked" $(($(wc -l <"$writer.acked") + 5)); done
  sort data.tsv {old,new,string}.acked >keys.wanted
  sort list.acked >list.wanted
  for binary in "$old" "$new"; do
    "$binary" scan --pd-addr "$nodes" | sort >keys.found
    [[ -z $(comm -23 keys.wanted keys.found) ]] || fail "$1: keys are missing or wrong"
  done
  redis LRANGE list 0 -1 | sort >list.found
  [[ -z $(comm -23 list.wanted list.found) ]] || fail "$1: elements of the list are missing"
  [[ -z $(uniq -d list.found) ]] || fail "$1: elements of the list are doubled"
  check_hashes "$1"
  write_hashes
  check_hashes "$1, after writes"
  say "$1: $(wc -l <keys.wanted) keys, $(cat hashes/* | wc -l) fields and $(wc -l <list.wanted) elements are there; $(wc -l <failed) writes have failed"
}

upgrade() { stop "$1"; node "$1" "$2"; check "$3"; }
regions() { cluster regions --json | tr -d ' \n'; }
is_there() { local all; all=$(regions) || fail "no list of regions"; [[ $all = *"\"id\":$1,"* ]]; }

# Has node 4 sent or received the data of a region, as its metrics tell?
has_moved() {
  local at bytes
  at=$(grep -oE 'http://[0-9.]+:[0-9]+' 4.log | head -1)
  bytes=$(ask "${at#http://}" 'GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n' | sed -n "s/^nokv_snapshot_$1_bytes_total //p")
  ((bytes > 1000000)) && echo "$bytes"
}

# The cluster balances by itself, so any of these requests may be out of date.
old_to_new() { cluster move 2 3 4; has_moved received; }
new_to_old() {
  local move
  for move in "1 3" "2 1" "3 2"; do
    cluster lead 2 4 && cluster move 2 "${move% *}" "${move#* }" && has_moved sent && return
  done
  cluster move 2 3 4
  false
}

for n in 1 2 3; do node $n "$old"; done
nodes=${addr[1]},${addr[2]},${addr[3]}
"$old" cluster init --pd-addr "$nodes" >/dev/null
awk 'BEGIN { for (n = 0; n < 1040; n++) printf "%c-%d\t%05000d\n", 97 + n % 26, n, n }' >data.tsv
"$old" import --pd-addr "$nodes" --format tsv data.tsv >/dev/null
for key in h p; do region=$("$old" cluster split $key --json --pd-addr "$nodes" | tr -dc 0-9); done
start redis "$old" redis --pd-addr "$nodes"
touch failed "${writers[@]/%/.acked}"
for writer in "${writers[@]}"; do
  load "$writer" &
  pid[$writer]=$!
done
check "all old"

node 4 "$new" --join "$nodes" --metrics-addr 127.0.0.1:0
eventually old_to_new
eventually new_to_old
check "a new node received $(has_moved received) bytes of snapshots and sent $(has_moved sent)"
cluster drain 4 --wait --timeout 3m >/dev/null
stop 4

upgrade 1 "$new" "node 1 new"
upgrade 1 "$old" "node 1 old again"
upgrade 1 "$new" "node 1 new again"
upgrade 2 "$new" "nodes 1 and 2 new"
upgrade 3 "$new" "all nodes new"

# The cluster may also merge small regions by itself.
merge() { cluster merge "$region" || ! is_there "$region"; }
eventually merge
check "$(tail -1 last.out)"
if is_there "$region"; then fail "region $region was not merged"; fi

# Redis clients cannot write while their only server restarts.
stop redis
start redis "$new" redis --pd-addr "$nodes"
check "Redis server new"
upgrade 1 "$new" "node 1 restarted after the upgrade"
