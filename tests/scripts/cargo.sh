#!/bin/sh
# Runs cargo with its output in the build cache, and with the dependency features of the whole workspace, so that all
# commands share one build. Before tests that start the server, it also rebuilds the server.
#
# server.sh builds the optimized server, which must not have the features that tests add.
set -eu

cd "$(dirname "$0")/../.."
if [ "${1:-}" = fmt ]; then
    . tests/scripts/cache.sh
else
    . tests/scripts/target.sh
fi

case ${1:-} in
    xtask)
        # `cargo run` accepts only one package.
        shift
        sh tests/scripts/cargo.sh build --quiet --package xtask --bin xtask
        exec "$CARGO_TARGET_DIR/debug/xtask" "$@"
        ;;
    build | check | clippy | test) command=$1; shift ;;
    nextest) command="$1 ${2:-}"; shift $(($# > 1 ? 2 : 1)) ;;
    *) exec cargo "$@" ;;
esac

packages=
profile=dev
previous=
for argument in "$@"; do
    case $previous in
        -p | --package) packages="$packages $argument" ;;
        --cargo-profile) profile=$argument ;;
        --profile) [ "${command% *}" = nextest ] || profile=$argument ;;
    esac
    case $argument in
        --) break ;;
        --package=*) packages="$packages ${argument#*=}" ;;
        -p?*) packages="$packages ${argument#-p}" ;;
        -r | --release) profile=release ;;
    esac
    previous=$argument
done
[ "$profile" != release ] || limit_jobs release

# Cargo builds a binary only for the integration tests of its own package. Other tests would start a stale one.
needs_server() {
    [ -z "${TRELLIS_BIN:-}" ] || return 1
    case "$command $*" in
        *--no-run* | *--doc*) return 1 ;;
        test* | "nextest run"*) ;;
        *) return 1 ;;
    esac
    case "$packages " in
        " " | *" trellis-tests "* | *" trellis-chaos"*) return 0 ;;
        *" trellis "*) case "$*" in *--bin*) return 0 ;; esac ;;
    esac
    return 1
}

if needs_server "$@"; then
    sh tests/scripts/server.sh "$profile" >/dev/null
fi
case "$packages: $* " in
    *" --workspace "*) ;;
    :*) set -- --workspace "$@" ;;
    *) [ "$profile" = release ] || set -- --package trellis-features "$@" ;;
esac
[ "$command" != test ] || sh tests/scripts/filters.sh "$@"
# shellcheck disable=SC2086 # one or two words
exec cargo $command "$@"
