# Builds and tests the artifacts of a release, and attaches them to the workflow run. It publishes nothing.
# This workflow has not been run yet. deploy/release/README.md describes the scripts that it calls.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        # Each target is built on its own kind of machine, because profile-guided optimisation runs the binary.
        include:
          - { target: x86_64-unknown-linux-gnu, runner: ubuntu-24.04 }
          - { target: aarch64-unknown-linux-gnu, runner: ubuntu-24.04-arm }
          - { target: x86_64-apple-darwin, runner: macos-15-intel }
          - { target: aarch64-apple-darwin, runner: macos-15 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5
      - name: Check that the tag matches the version
        if: github.ref_type == 'tag'
        run: grep -qx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: dtolnay/rust-toolchain@1.95
        with:
          components: llvm-tools
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - run: cargo install --locked cargo-auditable@0.7.7
      - if: runner.os == 'Linux'
        run: pip install cargo-zigbuild==0.24.1 ziglang==0.15.2
      - run: deploy/release/build ${{ matrix.target }}
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.target }}
          path: target/binaries/${{ matrix.target }}

  package:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: dtolnay/rust-toolchain@1.95
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: azure/setup-helm@v4
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-about@0.9.3,syft
      - run: cargo install --locked cargo-dist@0.34.0
      - run: sudo apt-get update && sudo apt-get install --yes podman runc debootstrap
      - uses: actions/download-artifact@v5
        with:
          path: target/binaries
      # Workflow artifacts do not keep file modes.
      - run: chmod +x target/binaries/*/*
      - run: deploy/release/package
      - run: sudo env "PATH=$PATH" python3 -B tests/laptop/packages.py target/artifacts
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artifacts
