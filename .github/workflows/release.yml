# Builds the Linux programs for a version tag, with glibc and with musl, checks them, and attaches them to a draft release.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  advisories:
    uses: ./.github/workflows/advisories.yml

  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container:
      # Its glibc determines the oldest one that the programs run with.
      image: rust:1.100.1-bookworm
      # The checks create namespaces and mount volumes.
      options: --init --privileged --volume /dev:/dev
    timeout-minutes: 90
    env:
      ZK_COMMIT: ${{ github.sha }}
    steps:
      - uses: actions/checkout@v4
      - run: .ci/parts/release dist
      - name: Check that the tag is the programs' version
        run: test "$(dist/musl/zk -V)" = "zk ${GITHUB_REF_NAME#v}"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: dist/*.tar.gz

  publish:
    needs: [advisories, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum -- *.tar.gz > SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --notes "See CHANGELOG.md." -- *.tar.gz SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
