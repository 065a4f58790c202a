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
    # Each job has one cache, which the entries of its matrix share. Only main saves it, so that
    # pull requests do not evict it.
    - uses: Swatinem/rust-cache@v2
      with:
        save-if: ${{ github.ref == 'refs/heads/main' }}
