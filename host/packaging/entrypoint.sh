#!/bin/bash
# The image's entry point. It runs `nokv ARGUMENTS`, or without arguments a Redis server with a password.
#
# NOKV_PASSWORD, or the file that NOKV_PASSWORD_FILE names, is the password of `nokv redis`. Without these and without
# arguments, the password is a random one that stays in the volume.
set -euo pipefail

fail() {
  echo "nokv: $1" >&2
  exit 2
}

password=${NOKV_PASSWORD:-}
file=${NOKV_PASSWORD_FILE:-}
unset NOKV_PASSWORD
[[ -z $password || -z $file ]] || fail "set only one of NOKV_PASSWORD and NOKV_PASSWORD_FILE"

if [ $# = 0 ]; then
  set -- redis --workdir /var/lib/nokv --addr 0.0.0.0:6380 --save ""
  if [[ -z $password && -z $file ]]; then
    # A new database tolerates only hidden files in its directory.
    file=/var/lib/nokv/.password
    if [ ! -s "$file" ]; then
      (umask 077 && od -An -N16 -tx1 /dev/urandom | tr -d ' ' >"$file")
      sync "$file"
    fi
    echo "nokv: clients need the password that this prints: docker exec ${HOSTNAME:-CONTAINER} cat $file" >&2
  fi
fi

[[ -n $password || -n $file ]] || exec nokv "$@"
if [ "$1" != redis ]; then
  # Another server must not start as if it had the password.
  if [[ " $* " =~ \ (redis|serve|cluster|pd)\  ]]; then
    fail "NOKV_PASSWORD and NOKV_PASSWORD_FILE apply only if the first argument is redis: for a node, use --redis-password-file"
  fi
  exec nokv "$@"
fi

if [ -n "$file" ]; then
  password=$(cat -- "$file") || fail "cannot read the password: user $UID needs access to $file"
  password=${password%$'\r'}
fi
[[ -n $password && $password != *$'\n'* ]] || fail "the password must be one line that is not empty: ${file:-NOKV_PASSWORD}"

# `ps` would show an argument. The file is for its owner only, and in memory, which a read-only container has too.
settings=$(mktemp -p "${TMPDIR:-/dev/shm}" nokv.XXXXXXXX)
printf '%s\n' "$password" | LC_ALL=C sed 's/["\\]/\\&/g; s/.*/requirepass "&"/' >"$settings"
exec nokv "$@" --include "$settings"
