#!/bin/sh
# Builds the server and prints the path of the binary. Every make target gets its server from here.
#
#   sh tests/scripts/server.sh dev        unoptimized; shares its build with the tests
#   sh tests/scripts/server.sh fast       optimized without LTO, with the features of a release; for the long suites
#   sh tests/scripts/server.sh release    as shipped
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh

profile=${1:-}
case $profile in
    dev) directory=debug ;;
    fast | release) directory=$profile ;;
    *) echo "PROFILE must be dev, fast or release, not '$profile'" >&2; exit 2 ;;
esac

[ -d "$CARGO_TARGET_DIR/$directory" ] ||
    echo "The first $profile build takes several minutes, and more if it has to compile RocksDB (shown as trellis-store(build))." >&2
if [ "$profile" = dev ]; then
    sh tests/scripts/cargo.sh build --package trellis --bin trellis >&2
else
    cargo build --locked --profile "$profile" --package trellis --bin trellis >&2
fi
realpath --no-symlinks "$CARGO_TARGET_DIR/$directory/trellis"
