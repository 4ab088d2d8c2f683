# Builds the .deb, the archive and the wheel of a tag, as artifacts of the run. It publishes nothing.
# Checked with actionlint. This workflow has not run on a host yet.
name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    # The packages need a glibc at least as new as this system's.
    runs-on: ubuntu-22.04
    timeout-minutes: 90
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version in Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: host/packaging/build
      - uses: actions/upload-artifact@v4
        with:
          name: nokv-${{ github.ref_name }}
          path: target/packages/
          if-no-files-found: error
