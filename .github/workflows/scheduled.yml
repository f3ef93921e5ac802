name: Scheduled checks

on:
  schedule:
    - cron: "23 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}

env:
  CCACHE_DIR: /tmp/ccache
  # Nothing is built twice, so incremental state would only fill the disk.
  CARGO_INCREMENTAL: 0

defaults:
  run:
    shell: bash

jobs:
  test-all:
    runs-on: ubuntu-latest
    # A cold run takes about 130 minutes on 2 cores.
    timeout-minutes: 300
    container:
      # Debian with the Rust of rust-toolchain.toml; the make targets install everything else but Go and Node.js.
      image: rust:1.100-trixie
      # Tests create network namespaces, mounts and control groups, and fail if they have to be skipped. Only the host's root
      # control group can give its children memory and I/O limits. Chromium needs more shared memory than the default.
      options: --privileged --cgroupns=host --shm-size=2g --init
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
        # A limit on I/O needs the test's data on a block device, and the container's own files are on an overlay.
        - /tmp
    steps:
      - name: Free disk space for the builds
        run: rm -rf /unused/*/* && df -h .
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the previous release from its commit.
          fetch-depth: 0
      # The runner's user owns the checkout, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The RocksDB that ci.yml has compiled.
      - &rocksdb
        uses: actions/cache/restore@v5
        with:
          path: /tmp/ccache
          key: ccache-${{ hashFiles('Cargo.lock', '.ci/unity-c++') }}
          restore-keys: ccache-
      # Debian's Go and Node.js are older than the tests require.
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - run: make test-all

  simulation:
    runs-on: ubuntu-latest
    # A seed of sim-product takes about 11 s of CPU time.
    timeout-minutes: 300
    container: rust:1.100-trixie
    strategy:
      fail-fast: false
      matrix:
        target: [sim, sim-product]
    steps:
      - uses: actions/checkout@v5
      - *rocksdb
      # Each run has new seeds, and a repeated run has the same ones.
      - name: make ${{ matrix.target }}
        env:
          GOAL: ${{ matrix.target }}
        run: |
          seeds=$((GITHUB_RUN_NUMBER * 1000))..$(((GITHUB_RUN_NUMBER + 1) * 1000))
          echo "To repeat this run at $GITHUB_SHA: make $GOAL SEEDS=$seeds" | tee -a "$GITHUB_STEP_SUMMARY"
          make "$GOAL" SEEDS="$seeds"

  fuzz:
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container: rust:1.100-trixie
    steps:
      - uses: actions/checkout@v5
      - *rocksdb
      # Each run continues from the inputs that the last successful one found.
      - uses: actions/cache@v5
        with:
          path: target/fuzz/corpus
          key: fuzz-corpus-${{ github.run_id }}
          restore-keys: fuzz-corpus-
      - run: make fuzz FUZZ_SECONDS=300
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: fuzz-findings
          path: |
            target/fuzz/findings
            target/fuzz/logs

  audit:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: rust:1.100-trixie
    steps:
      - uses: actions/checkout@v5
      - run: make audit

  doc:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container: rust:1.100-trixie
    steps:
      - uses: actions/checkout@v5
      - *rocksdb
      - run: make doc

  site:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    container: rust:1.100-trixie
    steps:
      - uses: actions/checkout@v5
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: make site
        env:
          SITE_SOURCE_URL: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.sha }}
      - uses: actions/upload-artifact@v6
        with:
          name: site
          path: target/site
