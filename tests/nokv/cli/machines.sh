# shellcheck shell=bash
# Replaces ssh, scp and systemd for the manual's deployment. A machine is a loopback address, and a directory with that
# name in place of its root directory.

unit=$(dirname "${BASH_SOURCE[0]}")/../../../host/packaging/cluster/nokv-node.service

# scp FILE... USER@HOST:DIR
scp() {
  local target=${*: -1}
  target=${target#*@}
  mkdir -p "${target/:/}"
  cp "${@:1:$#-1}" "${target/:/}"
}

# ssh USER@HOST COMMAND
ssh() {
  machine=${1#*@}
  eval "$2"
}

chown() {
  grep -qx "User=$1" "$unit" && shift && ls "${@/#/$machine}" >/dev/null
}

# Starts the unit's command. The machine's address replaces "all interfaces".
systemctl() {
  local command
  [ "$*" = "enable --now nokv-node" ] || return
  sed -i "s|\"/etc/|\"$machine/etc/|; s|\"0.0.0.0:|\":|; s|\":|\"$machine:|" "$machine/etc/nokv/node.toml"
  read -ra command < <(sed -n "s|@CONFIG@|$machine/etc/nokv|; s|/var/|$machine&|; s| .NOKV_NODE_FLAGS||; s|^ExecStart=@PREFIX@/bin/||p" "$unit")
  env -i PATH="$PATH" "${command[@]}" >&2 &
}
