# shellcheck shell=sh
# Sourced in the root of a checkout, before it builds or runs anything in the target directory. It includes cache.sh.
#
# All checkouts share that directory, so that dependencies are compiled once. But Cargo tells their own crates apart only by
# file times, and would take another checkout's newer build for this one's. The directory therefore belongs to one checkout at
# a time, and a change of owner deletes what was built from the workspace's crates.
#
# The caller and its children keep a shared lock on descriptor 7, so the owner does not change while any of them runs.
. tests/scripts/cache.sh

# The inode and the creation time distinguish a checkout from an earlier one at the same path.
checkout_identity=$(stat --format '%n %i %W' "$(pwd -P)") || exit

owns_target() { [ "$(cat "$CARGO_TARGET_DIR/owner" 2>/dev/null)" = "$checkout_identity" ]; }

# Needs the exclusive lock.
take_target() {
    for profile_and_directory in dev:debug fast:fast release:release; do
        [ -d "$CARGO_TARGET_DIR/${profile_and_directory#*:}" ] || continue
        cargo clean --quiet --workspace --profile "${profile_and_directory%:*}" || return
    done
    # server.sh creates these directories.
    for servers in "$CARGO_TARGET_DIR"/checkouts/*; do
        [ -e "$servers/source" ] || rm -rf "$servers"
    done
    printf '%s\n' "$checkout_identity" >"$CARGO_TARGET_DIR/owner"
}

mkdir -p "$CARGO_TARGET_DIR" && exec 7>>"$CARGO_TARGET_DIR/owner.lock" || exit
has_waited=
until { flock --shared 7 || exit; } && owns_target; do
    # This polls. A process that blocked here would go on waiting after another one of its checkout had become the owner.
    if flock --exclusive --nonblock 7; then
        take_target || exit
    else
        flock --unlock 7
        [ -n "$has_waited" ] || owns_target ||
            echo "Waiting for another checkout to finish using $CARGO_TARGET_DIR. Set BUILD_CACHE to use another directory." >&2
        has_waited=yes
        sleep "0.$(($$ % 5 + 5))"
    fi
done
