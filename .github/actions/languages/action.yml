name: languages
description: Adds to the Rust image what .ci/programs expects, and the real clients' languages.

runs:
  using: composite
  steps:
    - run: |
        apt-get update
        apt-get install --yes --no-install-recommends jq maven openjdk-17-jdk-headless python3-venv
      shell: bash
    - uses: actions/setup-go@v6
      with:
        go-version: "1.26"
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: "20"
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
