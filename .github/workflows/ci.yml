name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    runs-on: ubuntu-24.04
    # The jobs install Debian's packages as root, make network namespaces and boot a minimal Debian.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --shm-size 6g
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade job builds the last release from the history.
          fetch-depth: 0
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          apt-get update
          apt-get install --yes --no-install-recommends jq maven openjdk-17-jdk-headless python3-venv
      - uses: actions/setup-go@v5
        with:
          go-version: "1.26"
          cache: false
      - uses: actions/setup-node@v4
        with:
          node-version: "20"
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run

  # The server is for Linux alone; the four libraries are for these systems too.
  libraries:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-2025, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    defaults:
      run:
        shell: bash
    env:
      AWS_LC_SYS_PREBUILT_NASM: "1"
    steps:
      # Tests compare files byte by byte.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal --no-self-update
      - if: runner.os == 'macOS'
        name: Add the loopback addresses of the tests' members
        run: for n in $(seq 254); do sudo ifconfig lo0 alias "127.100.0.$n" up; done
      - run: cargo +1.95 test --locked --no-fail-fast -p quorate -p quorate-raft -p quorate-check -p quorate-testkit
