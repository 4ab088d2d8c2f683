# shellcheck shell=bash
# Runs the long tests that `cargo test` samples or ignores. See tests/README.md.
# COMMAND is `cargo test` with its packages and features. The caller sets `pipefail`.

# ignored_as_long LOG: prints the tests that the output of `cargo test` reports as long. Fails if there is none.
ignored_as_long() {
  awk '
    !/ignored, long: \.ci\/run runs it/ { next }
    $1 == "test" && $3 == "..." { print $2; found = 1; next }
    { print "no test name in: " $0 >"/dev/stderr"; garbled = 1 }
    END {
      if (!found) print "no test was ignored as long" >"/dev/stderr"
      exit garbled || !found
    }
  ' "$1"
}

# run_whole NAMES COMMAND...: runs the tests in NAMES, one per line, at their whole volume.
# Cargo passes when a filter matches nothing, so each name is looked up first.
run_whole() {
  local listed name names
  mapfile -t names < <(sort -u <<<"$1")
  shift
  # `--tests` leaves out the doc tests. Cargo refuses a repeated flag.
  [[ " $* " == *" --tests "* ]] || set -- "$@" --tests
  listed=$("$@" -- --list) || return
  for name in "${names[@]}"; do
    grep -qFx "$name: test" <<<"$listed" || { echo "no suite has a test '$name'" >&2 && return 1; }
  done
  NOKV_LONG_TESTS=1 "$@" -- --include-ignored --exact "${names[@]}"
}

# with_long_tests COMMAND...: runs the command without sampling, and then the tests that it ignored as long.
with_long_tests() {
  local log long code=0
  log=$(mktemp) || return
  NOKV_LONG_TESTS=1 "$@" | tee "$log" && long=$(ignored_as_long "$log") && run_whole "$long" "$@" || code=$?
  rm "$log"
  return $code
}
