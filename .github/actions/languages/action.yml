name: languages
description: Adds to the Rust image what .ci/programs expects, and the real clients' languages.

runs:
  using: composite
  steps:
    - run: |
        apt-get update
        apt-get install --yes --no-install-recommends jq
      shell: bash
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - run: |
        curl --fail --silent --show-error --location https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz |
          tar --extract --gzip --directory /opt
        echo /opt/apache-maven-3.10.3/bin >> "$GITHUB_PATH"
      shell: bash
    # The builds of actions/setup-python need a newer glibc than the image has. The action `rust` installs micromamba.
    - run: |
        micromamba create --quiet --yes --prefix /opt/python --channel conda-forge "python=$(cat .python-version)"
        ln --symbolic /opt/python/bin/python3 /usr/local/bin/python3
      shell: bash
