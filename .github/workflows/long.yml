# Runs a different part of .ci/full each night, so that every check runs once in 28 days.
name: Long checks

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  slice:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100.1-bookworm
      # The checks create namespaces and mount volumes. The check `image` needs a cache that is not on overlayfs.
      options: --init --privileged --volume /dev:/dev --volume /cache
    timeout-minutes: 360
    env:
      ZK_INTEROP_CACHE: /cache
      ZK_FULL_RESULTS: /tmp/results
    steps:
      - uses: actions/checkout@v4
        with:
          # Earlier releases are built from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup component add clippy rustfmt
      - uses: ./.github/actions/toolchains
      - run: .ci/full --slice "$(($(date +%s) / 86400 % 28 + 1))/28"
      - if: ${{ !cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: results
          path: /tmp/results
