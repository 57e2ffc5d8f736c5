#!/bin/sh
# Compares the SQS protocol on three nodes with one in-memory ElasticMQ and with the HTTP API. It takes five minutes.
#
#   sh tests/scripts/bench_sqs.sh [OPTION...]    the options of `trellis-bench managed`, such as --only sqs-v1
#
# It needs Java 25 and Maven 3.10. TRELLIS_BIN and BENCH_BIN replace the binaries that `tests/run bench-sqs` builds.
set -eu

cd "$(dirname "$0")/../.."
. tests/scripts/target.sh

die() { echo "bench_sqs: $*" >&2; exit 1; }

command -v java >/dev/null || die "missing: java; install default-jre-headless and run again"
wanted=tests/bench/elasticmq/pom.xml
place=$BUILD_CACHE/elasticmq
if ! cmp -s $wanted "$place/installed.xml"; then
    command -v mvn >/dev/null || die "missing: mvn; install maven and run again"
    echo "install: ElasticMQ, as $wanted says" >&2
    rm -rf "$place"
    mkdir -p "$place"
    cp $wanted "$place/"
    mvn --batch-mode --quiet --file "$place/pom.xml" dependency:copy-dependencies \
        -DincludeScope=runtime "-DoutputDirectory=$place/lib" >&2 || die "mvn can't install what $wanted names"
    # Written last, so an interrupted installation is never used.
    cp $wanted "$place/installed.xml"
fi

# No server here checks credentials, so none may be reachable from outside.
if [ -z "${BENCH_SQS_ISOLATED:-}" ]; then
    BENCH_SQS_ISOLATED=1 exec unshare --net --map-root-user sh tests/scripts/bench_sqs.sh "$@"
fi
ip link set lo up

exec "${BENCH_BIN:-$CARGO_TARGET_DIR/release/trellis-bench}" managed \
    --trellis "${TRELLIS_BIN:-$CARGO_TARGET_DIR/release/trellis}" --elasticmq "$place/lib" --rounds 5 "$@"
