name: rust
description: Completes the Rust image's toolchain, and restores the job's compiled dependencies.

runs:
  using: composite
  steps:
    # The checkout belongs to the runner's user, and the container runs as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - run: rustup component add clippy rustfmt
      shell: bash
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    # The image's GCC 12 lacks C23. The headers and libraries stay Debian's.
    - run: |
        micromamba create --quiet --yes --prefix /opt/gcc --channel conda-forge gcc_impl_linux-64=16
        printf '#!/bin/sh\nexec /opt/gcc/bin/x86_64-conda-linux-gnu-cc --sysroot=/ "$@"\n' > /usr/local/bin/cc
        chmod +x /usr/local/bin/cc
      shell: bash
    # Each job has one cache, which the entries of its matrix share. Only main saves it, so that
    # pull requests do not evict it.
    - uses: Swatinem/rust-cache@v2
      with:
        save-if: ${{ github.ref == 'refs/heads/main' }}
