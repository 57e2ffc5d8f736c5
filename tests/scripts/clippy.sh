#!/bin/sh
# Lints the workspace. Each release of Rust adds lints, so warnings are errors only with the version in Cargo.toml, and in CI.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh

wanted=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
found=$(rustc --version | cut -d ' ' -f 2)
if [ "${found%.*}" = "$wanted" ] || [ -n "${CI:-}" ]; then
    exec sh tests/scripts/cargo.sh clippy --workspace --all-targets -- --deny warnings
fi
sh tests/scripts/cargo.sh clippy --workspace --all-targets
echo "Rust $found may have new lints, so warnings were not treated as errors. CI lints with Rust $wanted: set RUSTUP_TOOLCHAIN to do so too." >&2
