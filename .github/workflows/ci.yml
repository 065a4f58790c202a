name: ci

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

# Only a pull request's run is superseded. A push takes the turns of its own commits, which the next
# push would not repeat.
concurrency:
  group: ci-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

env:
  CARGO_INCREMENTAL: "0"

jobs:
  format:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - run: cargo xtask check fmt

  lint:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/languages
      - name: Install the linters
        run: |
          .ci/programs "$PWD/interop/.build/conda"
          echo "$PWD/interop/.build/conda/bin" >> "$GITHUB_PATH"
      - run: .ci/lint
      - if: ${{ !cancelled() }}
        run: cargo xtask check

  tests:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      # Without --init, nothing in the container reaps orphaned processes.
      options: --init --shm-size 6g
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: ./.github/actions/rust
      - run: cargo xtask test
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-of-tests
          path: target/test-logs

  # The server is for Linux alone; the four libraries are for these systems too.
  libraries:
    strategy:
      fail-fast: false
      matrix:
        os: [windows-2025, macos-15]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    env:
      AWS_LC_SYS_PREBUILT_NASM: "1"
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      # Tests compare files byte by byte.
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v6
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - if: runner.os == 'macOS'
        name: Add the loopback addresses of the tests' members
        run: for n in $(seq 254); do sudo ifconfig lo0 alias "127.100.0.$n" up; done
      - run: cargo test --locked --no-fail-fast -p quorate -p quorate-raft -p quorate-check -p quorate-testkit

  choose-turns:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      turns: ${{ steps.choose.outputs.turns }}
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - id: choose
        name: Choose the turns that the changed paths call for
        env:
          # A pull request is checked out as a merge, whose first parent is the target branch.
          BASE: ${{ github.event_name == 'pull_request' && 'HEAD^1' || github.event.before }}
        run: |
          # Nightly and manual runs have no base, and the clone lacks that of a forced push.
          if base="$(git rev-parse --quiet --verify "$BASE^{commit}")"; then
            turns="$(.ci/turns "$base")"
          else
            turns="$(.ci/turns --all)"
          fi
          # A change that calls for no turn gives one empty name, which stands for a plain run.
          echo "turns=$(jq --raw-input . <<< "$turns" | jq --slurp --compact-output .)" | tee --append "$GITHUB_OUTPUT"

  turn:
    name: turn (${{ matrix.turn || 'plain run' }})
    needs: choose-turns
    strategy:
      fail-fast: false
      matrix:
        turn: ${{ fromJSON(needs.choose-turns.outputs.turns) }}
    runs-on: ubuntu-24.04
    # The jobs install Debian's packages as root, make network namespaces and boot a minimal Debian.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 6g
    timeout-minutes: 180
    env:
      # The nodes of the `kubeadm` job need cgroup v1, and GitHub's runners have only v2.
      CI_WITHOUT: kubeadm
      TURN: ${{ matrix.turn }}
    steps:
      - uses: actions/checkout@v6
        with:
          # The `upgrade` job builds earlier releases from the history.
          fetch-depth: 0
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/languages
      - run: .ci/run ${TURN:+--turn "$TURN"}
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-of-turn-${{ matrix.turn || 'plain' }}
          path: |
            target/ci-logs
            target/test-logs
            interop/.build/logs
          include-hidden-files: true

  # The one check for branch protection to require, since the turns differ from change to change.
  # GitHub counts a skipped check as passed, so this job runs even after a failure.
  passed:
    if: always()
    needs: [format, lint, tests, libraries, choose-turns, turn]
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - env:
          NEEDS: ${{ toJSON(needs) }}
        run: jq --exit-status 'all(.result == "success")' <<< "$NEEDS"
