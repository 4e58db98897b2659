name: Toolchains
description: Installs the languages of the checks, which are newer than those of Debian 12.

runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
    - name: Install Python and GCC
      shell: bash
      run: |
        micromamba create -q -y -p /opt/python -c conda-forge "python=$(cat .python-version)"
        echo /opt/python/bin >>"$GITHUB_PATH"
        micromamba create -q -y -p /opt/gcc -c conda-forge gcc=16
        printf '#!/bin/sh\nexec /opt/gcc/bin/cc --sysroot=/ "$@"\n' | install /dev/stdin /usr/local/bin/cc
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: stCarolas/setup-maven@v5
      with:
        maven-version: "3.10.3"
    - uses: actions/setup-node@v6
      with:
        node-version: "26"
    - uses: actions/setup-go@v6
      with:
        go-version-file: tests/interop/systems/go/go.mod
        cache: false
