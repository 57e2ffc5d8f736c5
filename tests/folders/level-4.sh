# shellcheck shell=sh disable=SC2154 # write-managed.sh sets the variables
# Sourced by write-managed.sh: the state that feature level 4 introduced. It adds the directory
# level-4 to the archive:
#
#   proxied     the replies to a proxy's session, which has put and reserved a job
#   orphaned    the replies to a direct connection that has done the same
#
# Both were clients of a node that was killed. Their reservations are orphaned until a distant TTR.

mkdir "$work/level-4"

# join NUMBER: starts or restarts a further member, whose process is then $member.
join() {
    base=$((port + 10 * $1))
    "$program" serve --name "trellis-$1" --data-dir "$work/node-$1" --listen "127.0.0.1:$base" \
        --peer-listen "127.0.0.1:$((base + 1))" --admin-listen "127.0.0.1:$((base + 2))" \
        --set api_listen=off --set keep_reservations=ttr --set "join=127.0.0.1:$((port + 1))" 2>>"$work/log" &
    member=$!
    children="$children $member"
    "$program" health --wait 60 --addr "127.0.0.1:$((base + 2))"
}

await_reply() { until grep -qs "^$2" "$work/level-4/$1"; do sleep 0.1; done; }

# A single node orphans nothing, so the cluster has three members meanwhile.
write_level_4_state() {
    join 1
    join 2
    "$program" scale --to 3
    put='put 1 0 4000000000 3\r\njob\r\n'
    printf '%b' "use orphaned\r\nwatch orphaned\r\nignore default\r\n${put}reserve\r\n" |
        nc 127.0.0.1 "$base" >"$work/level-4/orphaned" &
    children="$children $!"
    await_reply orphaned RESERVED

    # This plays the proxy (ADR 0022), so that the secret is known and no reply is acknowledged.
    # shellcheck disable=SC2094 # later lines depend on the reply to the first
    {
        printf 'trellis-hello %032d\r\n' 1
        await_reply proxied WELCOME
        stamp=$(awk '/^WELCOME/ { print $5, $6 + 0 }' "$work/level-4/proxied")
        printf '%b' 'use proxied\r\nwatch proxied\r\nignore default\r\n' \
            "trellis-write 1 1 $stamp false\r\n$put" "trellis-write 2 1 $stamp false\r\nreserve\r\n"
    } | nc 127.0.0.1 "$base" >"$work/level-4/proxied" &
    children="$children $!"
    await_reply proxied RESERVED

    kill -9 "$member"
    wait "$member" || true
    # The restart ends the sessions of the killed process.
    join 2
    "$program" scale --to 1
}
