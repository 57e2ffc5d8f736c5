#!/bin/sh
# Formats the dashboard and its tests. With --check, it only lists the files that it would change.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh
"$BUILD_CACHE/dashboard/node_modules/.bin/prettier" "${1:---write}" --log-level warn --config tests/dashboard/prettier.config.mjs \
    '{crates/http,tests}/dashboard/**/*.{js,mjs,css,html}' tests/clients/javascript/refusals.js '!**/vendor/**'
