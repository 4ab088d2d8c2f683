# Runs each part of `.ci/full` as a job. A check that did not run exits with 3, which fails its job.
# Checked with actionlint. This workflow has not run on a host yet.
name: Full

on:
  schedule:
    - cron: "23 2 * * 1"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: .ci/full | jq -Rr '"parts=\([inputs | split(" ")[0]])"' >>"$GITHUB_OUTPUT"

  full:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
      CARGO_INCREMENTAL: 0
      DEBIAN_FRONTEND: noninteractive
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The part `upgrade` builds the last release from the history.
          fetch-depth: 0
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy,rustfmt
      - run: sudo apt-get update -q && sudo apt-get install -qy --no-install-recommends bsdutils iproute2 man-db openssl strace
      # As root, each part installs its peers, such as Redis, HAProxy and Wine, and can create namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/full "$PART"
