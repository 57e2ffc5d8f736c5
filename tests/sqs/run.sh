#!/bin/sh
# Tests the SQS protocol with boto3 and Celery, against clusters behind HAProxy.
#
#   sh tests/sqs/run.sh BINARY [PYTEST ARGUMENTS]      for example: test_fifo.py -k dedup
#
# With SQS_PROTOCOL=query, the same clients speak the Query protocol instead of JSON.
set -eu

[ $# -gt 0 ] || { echo "usage: sh tests/sqs/run.sh BINARY [PYTEST ARGUMENTS]" >&2; exit 2; }
binary=$(realpath -e "$1")
shift
cd "$(dirname "$0")/../.."
. tests/scripts/cache.sh

# An SDK falls back to AWS's endpoints and to the instance metadata service, so it must reach nothing but loopback.
if [ -z "${SQS_CHECK_ISOLATED:-}" ]; then
    sh tests/scripts/install.sh sqs
    # In a user namespace, root could not read a checkout that belongs to another user.
    [ "$(id -u)" = 0 ] && user= || user=--map-root-user
    SQS_CHECK_ISOLATED=1 exec unshare --net $user sh tests/sqs/run.sh "$binary" "$@"
fi
ip link set lo up

for variable in $(env | sed -nE 's/^((AWS|BOTO|CELERY|TRELLIS)_[A-Za-z0-9_]*|[A-Za-z]*_(proxy|PROXY))=.*/\1/p'); do
    unset "$variable"
done
export AWS_EC2_METADATA_DISABLED=true AWS_CONFIG_FILE=/dev/null AWS_SHARED_CREDENTIALS_FILE=/dev/null BOTO_CONFIG=/dev/null
[ "${SQS_PROTOCOL:-json}" != query ] || export AWS_DATA_PATH="$BUILD_CACHE/sqs/query"
export PYTHONDONTWRITEBYTECODE=1 TRELLIS_BIN="$binary"

# Relative to the suite or to the repository, a test's path means the same.
for argument; do
    shift
    set -- "$@" "${argument#tests/sqs/}"
done
cd tests/sqs
exec "$BUILD_CACHE/sqs/bin/python" -m pytest -p no:cacheprovider "$@"
