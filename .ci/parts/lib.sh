# Sourced by the parts of .ci/full. Provides `repo`, `cache`, `work` and the helpers of the interop checks.
# shellcheck shell=bash
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/../../tests/interop/lib.sh"
trap clean_up EXIT
cd "$repo"
export CARGO_INCREMENTAL=0
target=${CARGO_TARGET_DIR:-$repo/target}

# Installs conda-forge packages into the cache, once, and puts their programs on the PATH.
use_conda() { # name packages...
    local prefix=$cache/$1
    if [ ! -d "$prefix/bin" ]; then
        command -v micromamba >/dev/null || { say "this check needs micromamba to install ${*:2}"; exit 1; }
        micromamba create -q -y -p "$prefix" -c conda-forge "${@:2}"
    fi
    PATH=$prefix/bin:$PATH
}

# Copies the tracked files, including uncommitted changes.
copy_sources() { # directory
    mkdir -p "$1"
    git ls-files -z | tar -c --null -T - | tar -x -C "$1"
}

# Selects the oldest supported Rust, with the standard libraries of the other platforms.
other_targets=(aarch64-apple-darwin x86_64-pc-windows-msvc aarch64-unknown-linux-gnu)
use_minimum_rust() {
    local version
    version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    if [[ $(rustc -V) != "rustc $version."* ]]; then
        rustup toolchain install --profile minimal --no-self-update "$version"
        export RUSTUP_TOOLCHAIN=$version
    fi
    rustup target add "${other_targets[@]}"
}
