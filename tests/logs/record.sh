#!/bin/sh
# Usage: record.sh COMMIT LEVEL
#
# Writes level-LEVEL.zst: the entries that the state machine tests of the release at COMMIT apply,
# encoded by that release, with the digests that it computed. Needs zstd.
set -eu

commit=$1 level=$2
logs=$(cd "$(dirname "$0")" && pwd)
cd "$logs/../.."
# shellcheck source=tests/scripts/cache.sh
. tests/scripts/cache.sh
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git archive "$commit" Cargo.toml Cargo.lock proto crates/types crates/queue crates/rpc | tar -xm -C "$work"
cd "$work"

# Of rpc, build only the codec. It was called `queue` before level 4.
sed -i -e 's|^members = .*|members = ["crates/*"]|' -e '/^\[profile/,$d' Cargo.toml
sed -i -E '/^(futures|http|hyper|parking|tokio|tonic\.|tonic-prost\.|tower|tracing|trellis-limits|trellis-tls)/d' crates/rpc/Cargo.toml
sed -i 's/::configure()/&.build_client(false).build_server(false)/' crates/rpc/build.rs
codec=codec
[ "$level" -ge 4 ] || codec=queue
echo "pub mod $codec;"' pub mod pb { include!(concat!(env!("OUT_DIR"), "/trellis.v1.rs")); }' >crates/rpc/src/lib.rs

tests=crates/queue/tests/machine
sed -i 's/^\[dev-dependencies]/&\ntrellis-rpc.workspace = true/' crates/queue/Cargo.toml
# shellcheck disable=SC2016 # `$a` is a command of sed
find $tests -name '*.rs' -exec sed -i -e 's/machine\.apply(/machine.apply_recorded(/' \
    -e '$a use crate::recorder::Record as _;' {} +
echo 'mod recorder;' >>$tests/main.rs
cp "$logs/recorder.rs" $tests
[ "$level" -ge 4 ] || sed -i -e 's/codec::/queue::/; s/EntryContent/Content/g' \
    -e 's/encode_leader_command/encode_leader/; s/entry\.timestamp/entry.at/' $tests/recorder.rs

mkdir out
LOG_DIR=$work/out LOG_LEVEL=$level PROPTEST_CASES=8 PROPTEST_RNG_SEED=1 RUSTFLAGS=-Awarnings \
    CARGO_PROFILE_DEV_DEBUG=0 CARGO_INCREMENTAL=0 CARGO_TARGET_DIR=$CARGO_TARGET_DIR/logs \
    cargo test --quiet --package trellis-queue --test machine -- --test-threads 2
export LC_ALL=C
cat out/* | zstd -19 --quiet --force -o "$logs/level-$level.zst"
