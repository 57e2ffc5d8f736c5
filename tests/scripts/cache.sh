# Sourced, not run: where things live that outlast a checkout. A fresh clone finds the last build there.
# A script that uses the target directory sources target.sh instead.
: "${HOME:=/}"
BUILD_CACHE=${BUILD_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/trellis}
CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$BUILD_CACHE/target}
export BUILD_CACHE CARGO_TARGET_DIR
# rustup's own place, where a login shell would have put it on the path.
[ ! -d "${CARGO_HOME:-$HOME/.cargo}/bin" ] || PATH=${CARGO_HOME:-$HOME/.cargo}/bin:$PATH
# The Rust toolchain, cargo-nextest and actionlint that install.sh provides.
PATH=$BUILD_CACHE/rust/bin:$BUILD_CACHE/actionlint/bin:$BUILD_CACHE/nextest/bin:$PATH
# Debian gives only root the sbin directories. The servers that install.sh unpacks come last.
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin:$BUILD_CACHE/servers/bin
export PATH
mkdir -p "$BUILD_CACHE"
