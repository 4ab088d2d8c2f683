# Checked with actionlint. This workflow has not run on a host yet.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    strategy:
      fail-fast: false
      matrix:
        part: [lints, docs, tests]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      # A newer toolchain can bring new warnings, which fail the gate.
      RUSTUP_TOOLCHAIN: 1.100.1
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      # Some tests pass without running if one of these is missing, so this step fails instead.
      - name: Install and try what the tests need
        if: matrix.part == 'tests'
        run: |
          sudo apt-get update -q
          sudo apt-get install -qy --no-install-recommends bsdutils man-db openssl
          script --version
          printf '.TH PROBE 1\n' | man -l - | grep 'PROBE(1)'
          python3 -c 'import socket; socket.socket(socket.AF_INET6).bind(("::1", 0))'
          # The full-disk tests mount a tmpfs in a user namespace, which Ubuntu restricts by default.
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          unshare --map-root-user --mount mount -t tmpfs probe "$(mktemp -d)"
      - run: .ci/run ${{ matrix.part }}
