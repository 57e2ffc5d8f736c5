#!/bin/sh
# Builds the server and prints the path of the binary. Every make target and suite gets its server from here.
#
#   sh tests/scripts/server.sh dev        unoptimized; shares its build with the tests
#   sh tests/scripts/server.sh run        dev without jemalloc, which takes minutes to compile; for `make run`
#   sh tests/scripts/server.sh fast       optimized without LTO, with the features of a release; for the long suites
#   sh tests/scripts/server.sh release    as shipped
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/target.sh

profile=${1:-}
case $profile in
    dev | run) directory=debug ;;
    fast | release) directory=$profile ;;
    *) echo "PROFILE must be dev, fast or release, not '$profile'" >&2; exit 2 ;;
esac
[ "$profile" != release ] || limit_jobs release

[ -d "$CARGO_TARGET_DIR/$directory" ] ||
    echo "The first $profile build takes several minutes, and more if it has to compile RocksDB (shown as trellis-store(build))." >&2
case $profile in
    dev) sh tests/scripts/cargo.sh build --package trellis --bin trellis >&2 ;;
    run) sh tests/scripts/cargo.sh build --package trellis --bin trellis --no-default-features >&2 ;;
    *) cargo build --locked --profile "$profile" --package trellis --bin trellis >&2 ;;
esac

# Another checkout replaces the binary that Cargo wrote. This link keeps this checkout's build for `./trellis`, and for the nodes that a
# running `trellis local` restarts.
servers=$CARGO_TARGET_DIR/checkouts/$(pwd -P | cksum | cut -d ' ' -f 1)
built=$CARGO_TARGET_DIR/$directory/trellis
server=$servers/$directory/trellis
mkdir -p "$servers/$directory"
ln --symbolic --force --no-dereference "$(pwd -P)" "$servers/source"
ln --force "$built" "$server" 2>/dev/null || cp --remove-destination "$built" "$server"
realpath --no-symlinks "$server"
