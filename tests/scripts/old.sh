#!/bin/sh
# Prints where the program of an earlier release is, and builds it at first: tests run it beside today's.
#
#   sh tests/scripts/old.sh [COMMIT]    by default the last release in tests/releases.txt
#
# It is a debug build from this repository's history, kept in the cache.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh

commit=${1-$(awk '/^[0-9]/ { commit = $2 } END { print commit }' tests/releases.txt)}
: "${commit:?which commit?}"
program=$BUILD_CACHE/old/$commit/trellis

# Callers such as `cargo xtask test` already hold the target directory, so it must be locked first here too.
[ -x "$program" ] || . tests/scripts/target.sh

# Concurrent callers wait for the first one's build.
mkdir -p "$BUILD_CACHE/old/$commit"
exec 9>"$BUILD_CACHE/old/$commit/lock"
flock 9

if [ ! -x "$program" ]; then
    git cat-file -e "$commit^{commit}" 2>/dev/null || {
        echo "old: this checkout has no commit $commit; a shallow one gets it with: git fetch --unshallow" >&2
        exit 1
    }
    source=$BUILD_CACHE/old/$commit/source
    rm -rf "$source"
    mkdir -p "$source"
    git archive "$commit" | tar -x -C "$source"
    echo "old: the program of $commit is built once" >&2
    sh tests/scripts/server.sh dev >/dev/null
    # In a build folder of its own, for cargo can't tell the crates of two checkouts apart there; with copies of the
    # dependencies that are compiled already.
    target=$BUILD_CACHE/old/$commit/target
    rm -rf "$target"
    mkdir -p "$target/debug"
    # Cargo's own lock keeps another build from changing the files meanwhile.
    (cd "$CARGO_TARGET_DIR/debug" && flock .cargo-lock tar -c --exclude='build/trellis*' build | tar -x -C "$target/debug")
    # With today's profiles, which end the manifest, the copied dependencies are up to date.
    sed -i '/^\[profile\./,$d' "$source/Cargo.toml"
    sed -n '/# current build only$/d; /^\[profile\./,$p' Cargo.toml >>"$source/Cargo.toml"
    # A release with another build script may not find the cached RocksDB. These variables make Cargo rebuild the bindings.
    if ! git diff --quiet "$commit" -- crates/store/build; then
        version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/.*+\(.*\)"$/\1/p;}' "$source/Cargo.lock")
        export ROCKSDB_COMPILE=1
        for library in "$BUILD_CACHE/rocksdb/$version"/*/librocksdb.*; do
            [ ! -e "$library" ] || export ROCKSDB_COMPILE=0 ROCKSDB_LIB_DIR="${library%/*}"
        done
    fi
    CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1 CARGO_TARGET_DIR=$target \
        sh tests/scripts/cargo.sh build --package trellis --bin trellis --manifest-path "$source/Cargo.toml" --locked >&2
    # Whoever sees the file sees all of it.
    strip -o "$program.$$" "$target/debug/trellis"
    mv "$program.$$" "$program"
    rm -rf "$source" "$target"
fi
printf '%s\n' "$program"
