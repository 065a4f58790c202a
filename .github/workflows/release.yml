# A tag builds the packages into a draft release. When a maintainer publishes the draft, the images
# are built from its archives and pushed. So no image is public before its release is, and each one
# holds a binary whose archive is listed in the release's SHA256SUMS.
name: release

on:
  push:
    tags: ["v*"]
  release:
    types: [published]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  # This job restores no cache, so that nothing from another run gets into a release.
  build:
    if: github.event_name == 'push'
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # The binary needs a glibc as new as this one's.
    container: rust:1.100-bookworm
    # The two builds of --pgo take about an hour of CPU time (CONTRIBUTING.md, "Build times").
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v6
      - name: Check that the tag is the version
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add llvm-tools
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: micromamba create --quiet --yes --prefix /opt/python --channel conda-forge "python=$(cat .python-version)"
      - run: /opt/python/bin/python3 packaging/release.py --pgo /tmp/packages
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: /tmp/packages

  # An image that cannot be built or started should stop a release before it is published.
  try-images:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v7
        with:
          name: ${{ matrix.runner }}
          path: /tmp/packages
      - run: sudo apt-get update && sudo apt-get install --yes buildah
      - run: packaging/images.sh build "${GITHUB_REF_NAME#v}" /tmp/packages /tmp/images

  draft:
    needs: try-images
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
      - name: Create the draft release
        env:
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

  # The Containerfile runs commands, so each architecture's images are built on its own runner.
  build-images:
    if: github.event_name == 'release' && startsWith(github.ref_name, 'v')
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v6
      - run: sudo apt-get update && sudo apt-get install --yes buildah
      - name: Download the release's archive
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release download "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --dir /tmp/packages --pattern "*-linux-$(uname -m).tar.gz" --pattern SHA256SUMS
      - name: Build the images
        # GitHub links a package to the repository that the source label names.
        run: |
          packaging/images.sh build "${GITHUB_REF_NAME#v}" /tmp/packages /tmp/images \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.revision=$GITHUB_SHA"
      - uses: actions/upload-artifact@v7
        with:
          name: images-${{ matrix.runner }}
          path: /tmp/images

  push-images:
    needs: build-images
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: read
      packages: write
    env:
      REGISTRY: ghcr.io
    steps:
      - uses: actions/checkout@v6
      - run: sudo apt-get update && sudo apt-get install --yes buildah
      - uses: actions/download-artifact@v7
        with:
          path: /tmp/images
          merge-multiple: true
      - name: Push the images
        env:
          TOKEN: ${{ github.token }}
        # An image's name must be in lower case, and that of a repository need not be.
        run: |
          buildah login --username "$GITHUB_ACTOR" --password-stdin "$REGISTRY" <<< "$TOKEN"
          packaging/images.sh push "${GITHUB_REF_NAME#v}" /tmp/images "$REGISTRY/${GITHUB_REPOSITORY,,}"
