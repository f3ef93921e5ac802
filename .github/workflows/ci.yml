name: CI

on:
  push:
    branches: [main]
  pull_request:
  # By release.yml.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # Debian with the Rust of rust-toolchain.toml; .ci/run installs everything else.
      image: rust:1.100-trixie
      # Some tests create network namespaces and mount file systems, and CI fails if they have to be skipped.
      options: --privileged
    env:
      CCACHE_DIR: /tmp/ccache
    steps:
      - uses: actions/checkout@v5
      # The runner's user owns the checkout, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Compiled RocksDB.
      - uses: actions/cache@v5
        with:
          path: /tmp/ccache
          key: ccache-${{ hashFiles('Cargo.lock', '.ci/unity-c++') }}
          restore-keys: ccache-
      # Downloaded and compiled Rust dependencies.
      - uses: Swatinem/rust-cache@v2
        with:
          cache-on-failure: true
      - run: CARGO_TARGET_DIR="$PWD/target" .ci/run
