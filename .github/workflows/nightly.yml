name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  long:
    name: ${{ matrix.phase }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # The phases of `tools/test --long`. A test compares the two lists.
        phase: [library, macos, benches, install, tests, sql, low, faults, soak, histories, aarch64]
    steps:
      - uses: actions/checkout@v4
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - name: Allow the user namespaces in which tests mount small file systems
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: tools/test --long ${{ matrix.phase }}
