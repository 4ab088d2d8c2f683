#!/usr/bin/env bash
# Prints the figures of the comparison in docs/reference/flash.md, in bytes: flash traffic on a simulated chip,
# and RAM and code on an emulated Cortex-M4. Takes a few minutes. Needs qemu-system-arm and Rust's target thumbv7em-none-eabihf.
#
#   tests/bench/flash/run.sh [STORE...]    STORE is nokv (Store), nokv-direct (FlashStore), ekv or sequential-storage; all by default
set -euo pipefail
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}/bench-flash")
export CARGO_TARGET_DIR
cd "$(dirname "${BASH_SOURCE[0]}")"
[ $# -gt 0 ] || set -- nokv nokv-direct ekv sequential-storage

target=thumbv7em-none-eabihf
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT

for store in "$@"; do
  cargo run -q --locked --release --example traffic -- "$store" 20 1000 20000
  cargo build -q --locked --profile firmware --target $target --example footprint --features "link-$store"
  head -c $((2 << 20)) /dev/zero | tr '\0' '\377' >"$work/flash.img"
  (cd "$work" && qemu-system-arm -machine mps2-an386 -display none -serial none -monitor none \
    -semihosting-config enable=on,target=native -kernel "$CARGO_TARGET_DIR/$target/firmware/examples/footprint") \
    | sed "s/^/$store, /"
done
