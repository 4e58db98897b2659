name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  check:
    runs-on: ubuntu-24.04
    # The interoperability checks install Debian 12's ZooKeeper, as root.
    container:
      # A new compiler brings new warnings, which are errors here. Update all workflows and the Dockerfile together.
      image: rust:1.100.1-bookworm
      # The supervision tests need a process 1 that reaps orphans, and create namespaces.
      options: --init --privileged
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: ./.github/actions/toolchains
      - uses: Swatinem/rust-cache@v2
        with:
          cache-directories: ~/.cache/zk-interop
      - run: .ci/run
