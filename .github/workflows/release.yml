name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1

jobs:
  gate:
    uses: ./.github/workflows/ci.yml

  packages:
    needs: gate
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Check that the tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Build the archives, wheels, gems and the npm package for x86-64 and ARM
        run: tools/release --target aarch64
      - name: Attach them to the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk '/^## /{ sections++; next } sections == 1' CHANGELOG.md >target/notes.md
          gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1 ||
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file target/notes.md
          gh release upload "$GITHUB_REF_NAME" --clobber target/dist/*
