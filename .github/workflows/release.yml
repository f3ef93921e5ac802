name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  release:
    needs: test
    runs-on: ubuntu-latest
    timeout-minutes: 180
    permissions:
      contents: write
      packages: write
    container:
      # The released image gets its C library and certificate authorities from this release of Debian.
      image: rust:1.100-bookworm
      # `make release-test` installs the files in root file systems of its own.
      options: --privileged
    defaults:
      run:
        shell: bash
    steps:
      # No cache, so that only the tagged source decides what is published.
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The runner's user owns the checkout, and the container runs as root.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Registries accept only lower case.
      - run: echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
      # `make release` installs the compilers for glibc 2.28 with micromamba.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: make release
      - run: make release-test
      - run: make publish
        env:
          GH_TOKEN: ${{ github.token }}
