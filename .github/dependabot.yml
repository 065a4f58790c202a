version: 2

updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    # The other workspaces depend on this one's crates. A raised requirement in Cargo.toml can
    # outdate their lock files, which `cargo xtask check locks` refuses.
    versioning-strategy: lockfile-only
    groups:
      crates:
        patterns: ["*"]
    ignore:
      # Later versions bring in Unicode tables; see the note in Cargo.toml.
      - dependency-name: idna_adapter
    commit-message:
      prefix: deps

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/*]
    schedule:
      interval: monthly
    groups:
      actions:
        patterns: ["*"]
    commit-message:
      prefix: ci
