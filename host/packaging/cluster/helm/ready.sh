#!/usr/bin/env bash
# The readiness probe: ready.sh OWN_HOST FILE_WITH_ALL_ADDRESSES
#
# A StatefulSet replaces the next pod only after the last one is ready, and /ready needs a majority. With /ready alone, a
# corrected image would never reach a majority of the pods. So a running pod also passes if no pod serves for the
# whole probe: an update has nothing to interrupt then, and clients have no better pod.
set -u
export LC_ALL=C

# One success lets an update stop the next pod, because Kubernetes may ignore `minReadySeconds` for parallel pods. So the
# probe must outlast an election or the restart of another pod.
OUTAGE_SECONDS=30

# Prints the HTTP status of /ready at a host, "down" if no node runs there, or "unknown".
ask() {
  local answer
  # shellcheck disable=SC2016 # The inner shell expands it.
  answer=$(timeout 4 bash -c 'exec 3<>"/dev/tcp/$1/9090" && printf "GET /ready HTTP/1.0\r\nHost: localhost\r\n\r\n" >&3 &&
    read -r line <&3 && echo "$line"' ask "$1" 2>&1)
  case $answer in
    HTTP/*) echo "${answer:9:3}" ;;
    # A pod whose volumes cannot be mounted has no address.
    *"Connection refused"* | *"Name or service not known"*) echo down ;;
    *) echo unknown ;;
  esac
}

IFS=, read -ra addresses <"$2"
while true; do
  case $(ask "$1") in
    200) exit 0 ;;
    503) ;;
    *) exit 1 ;;
  esac
  answers=$(
    for address in "${addresses[@]}"; do ask "${address%:*}" & done
    wait
  )
  # A pod that does not answer may be serving on the other side of a partition. This pod's own 503 shows that DNS works.
  [[ $answers != *200* && $answers != *unknown* && $answers = *503* ]] || exit 1
  ((SECONDS < OUTAGE_SECONDS)) || exit 0
  sleep 1
done
