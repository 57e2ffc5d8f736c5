#!/bin/sh
# Types and style of the dashboard and of its tests. They are copied beside what npm installed, where both tools look
# for packages.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh
sh tests/dashboard/format.sh --check || { echo "run: sh tests/dashboard/format.sh" >&2; exit 1; }
place=$BUILD_CACHE/dashboard
rm -rf "$place/crates" "$place/tests"
mkdir -p "$place/crates/http" "$place/tests"
cp -R crates/http/dashboard "$place/crates/http/"
cp -R tests/dashboard "$place/tests/"
# The client programs have no such tools of their own.
cp tests/clients/javascript/refusals.js "$place/tests/dashboard/"
cd "$place"
node_modules/.bin/tsc --project tests/dashboard
node_modules/.bin/eslint --config tests/dashboard/eslint.config.mjs --max-warnings 0 crates tests
