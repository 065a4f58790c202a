# Checks the dependencies against RustSec's database. A new advisory can fail this check without any
# change to the code, so it is apart from `ci`, and runs only for changes of the dependencies and
# once a day.
name: advisories

on:
  push:
    branches: [main]
    paths: [Cargo.lock, deny.toml, .github/workflows/advisories.yml]
  pull_request:
    paths: [Cargo.lock, deny.toml, .github/workflows/advisories.yml]
  schedule:
    - cron: "47 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # The version is not pinned, since an old cargo-deny may fail to parse a new advisory.
      - run: micromamba create --quiet --yes --prefix /tmp/deny --channel conda-forge cargo-deny
      - run: /tmp/deny/bin/cargo-deny --workspace --locked check advisories
