# Checks the dependencies against the RustSec database, which changes without a commit here.
name: Advisories

on:
  schedule:
    - cron: "17 4 * * *"
  push:
    branches: [main]
  pull_request:
    paths: [Cargo.lock, deny.toml]
  workflow_call:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    container: rust:1.100.1-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: .ci/parts/deny --require-advisories
