# shellcheck shell=bash
# Shared by `.ci/run` and `.ci/full`, which source it from the root of the repository.

export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"
no_std_packages=(-p nokv-formats -p nokv-core -p nokv-flash -p nokv-index-skiplist -p nokv-index-art -p nokv-vfs-mem)
scratch=$(mktemp -d)
timings=$scratch/timings
: >"$timings"
trap 'rm -r "$scratch"' EXIT

# step NAME COMMAND...: runs the command, and records its elapsed and CPU time.
step() {
  local name=$1 start=$SECONDS
  local TIMEFORMAT="%0R %0U %0S $name"
  shift
  printf '\n== %s: %s\n' "$name" "$*"
  if (time "$@" 2>&3) 3>&2 2>>"$timings"; then
    printf '== %s: ok, %d s\n' "$name" $((SECONDS - start))
  else
    local code=$?
    printf '== %s: FAILED with %d after %d s\n' "$name" "$code" $((SECONDS - start)) >&2
    exit 1
  fi
}

# The same packages and features as the README's command, so that nothing is built twice.
suites() { cargo test --locked --workspace --all-features "$@"; }

have_target() { [ -d "$(rustc --print sysroot)/lib/rustlib/$1/lib" ]; }

add_target() { have_target "$1" || rustup target add "$1"; }

add_clippy() { cargo clippy --version >/dev/null 2>&1 || rustup component add clippy; }

# for_chip COMMAND ARGUMENTS...: runs cargo for a target without `std`. It builds `core` and `alloc` from their source, because
# not every mirror of rustup has them for microcontrollers. Cargo allows that only with RUSTC_BOOTSTRAP, which would make it
# build other things again, so the output has its own directory.
for_chip() {
  [ -d "$(rustc --print sysroot)/lib/rustlib/src" ] || rustup component add rust-src || return
  RUSTC_BOOTSTRAP=1 CARGO_TARGET_DIR=$CARGO_TARGET_DIR/chips cargo "$1" -Zbuild-std=core,alloc --locked "${@:2}"
}

bare_metal() { for_chip build --no-default-features --target "$1" "${no_std_packages[@]}"; }
without_atomics() { for_chip check --target thumbv6m-none-eabi -p nokv-flash; }

print_timings() {
  printf '\nelapsed    CPU\n'
  awk '{ elapsed = $1; cpu = $2 + $3; $1 = $2 = $3 = ""; printf "%5d s %4d s%s\n", elapsed, cpu, $0 }' "$timings"
}

summary() {
  printf '\nAll checks passed in %d s.\n' $SECONDS
  print_timings
}
