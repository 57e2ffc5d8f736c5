#!/bin/sh
# Runs one of the programs here with the packages that `install.sh` put into the cache, for at most 14 minutes.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh
export NODE_PATH="$BUILD_CACHE/dashboard/node_modules"
program=$1
shift
exec timeout 840 node "tests/dashboard/$program" "$@"
