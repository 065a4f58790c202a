name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The binary needs a glibc as new as this one's.
    container: rust:1.95-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag is the version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          python3 packaging/release.py /tmp/packages
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: /tmp/packages

  # A draft, which a maintainer publishes.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
      - env:
          GH_TOKEN: ${{ github.token }}
        # Each bill of materials is that of one binary.
        run: |
          mkdir files
          for runner in ubuntu-*/; do
            (cd "$runner" && sha256sum --check SHA256SUMS)
            cp "$runner"*.deb "$runner"*.tar.gz "$runner"*.tgz files/
            cp "$runner"*.cdx.json "files/$(basename "$runner"*.tar.gz .tar.gz).cdx.json"
          done
          (cd files && sha256sum -- * >../SHA256SUMS)
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." files/* SHA256SUMS
