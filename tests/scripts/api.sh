#!/bin/sh
# Asks a node everything that the description of its HTTP API allows, and much that it forbids (Schemathesis).
#
#   sh tests/scripts/api.sh PROGRAM      EXAMPLES=30 requests of each kind for each route; SEED=1 to replay
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh

program=$1
port=${BASE_PORT:-33300}
tools=$BUILD_CACHE/schemathesis
wanted=4.32.5
if ! "$tools/bin/schemathesis" --version 2>/dev/null | grep -q "$wanted"; then
    echo "install: pip install schemathesis==$wanted" >&2
    rm -rf "$tools"
    python3 -m venv "$tools"
    "$tools/bin/pip" install --quiet "schemathesis==$wanted" >&2
fi

# Generated requests contain made-up host names, so the node must reach nothing but loopback.
if [ -z "${API_CHECK_ISOLATED:-}" ]; then
    API_CHECK_ISOLATED=1 exec unshare --net --map-root-user sh tests/scripts/api.sh "$program"
fi
ip link set lo up

folder=$(mktemp -d)
"$program" local --nodes 1 --base-port "$port" --data-dir "$folder/data" >"$folder/log" 2>&1 &
local=$!
trap 'kill $local 2>/dev/null || true; wait $local || true; rm -rf "$folder"' EXIT
tries=0
until "$program" health --addr "http://127.0.0.1:$((port + 2))" >/dev/null 2>&1; do
    tries=$((tries + 1))
    [ $tries -lt 100 ] || { cat "$folder/log" >&2; exit 1; }
    sleep 0.2
done
# A pull may wait for a minute.
PYTHONDONTWRITEBYTECODE=1 "$tools/bin/schemathesis" --config-file tests/scripts/schemathesis.toml run "http://127.0.0.1:$((port + 3))/v1/openapi.json" \
    --max-examples "${EXAMPLES:-30}" --seed "${SEED:-1}" --request-timeout 90 --continue-on-failure
