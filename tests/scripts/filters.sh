#!/bin/sh
# Takes the arguments of `cargo test`, and fails if one of the filters among them matches no test. Cargo itself would report
# success, so that renaming a test would silently remove it from a suite. cargo.sh runs this before the tests.
set -euf

filters=
separator=--
exact=
previous=
for argument in "$@"; do
    case $previous in
        # These options of Cargo and of the test binaries take a value.
        -p | --package | --exclude | --bin | --example | --test | --bench | -F | --features | -j | --jobs | --profile) ;;
        --target | --target-dir | --manifest-path | --message-format | --color | --config | -Z) ;;
        --test-threads | --skip | --format | --logfile | --shuffle-seed) ;;
        *)
            case $argument in
                --no-run | --list | -h | --help) exit 0 ;;
                --) separator= ;;
                --exact) exact=--line-regexp ;;
                -*) ;;
                *) filters="$filters $argument" ;;
            esac
            ;;
    esac
    previous=$argument
done
[ -n "$filters" ] || exit 0

listing=$(cargo test "$@" $separator --list)
selected=$(printf '%s\n' "$listing" | sed -n 's/: test$//p')
status=0
for filter in $filters; do
    if ! printf '%s\n' "$selected" | grep --fixed-strings $exact -- "$filter" >/dev/null; then
        echo "error: the filter '$filter' matches no test" >&2
        status=1
    fi
done
exit $status
