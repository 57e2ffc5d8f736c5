#!/bin/sh
# Writes cluster-level-5.tar.gz, which tests/e2e/upgrade/old_cluster.rs opens. Needs nc. Do not write it again to make a test pass.
#
# Release 0.8.0 is the last that serves clients at level 5. It opens the archive of 0.4.0, and two nodes join. They are killed one
# after the other, so their logs end at different entries: node-2 lacks acknowledged jobs, and only node-0 has an entry that never
# committed. The file `jobs` has the ID of each acknowledged job with its body, or with `deleted`.
set -eu

cd "$(dirname "$0")"
program=$(sh ../scripts/old.sh 01071ffd)
port=${PORT:-23990}
work=$(mktemp -d)
children=
trap 'kill -9 $children 2>/dev/null || true; rm -rf "$work"' EXIT
tar -x -z -f 7a32837.tar.gz -C "$work" node-0
export TRELLIS_ADDR="127.0.0.1:$((port + 2))" TRELLIS_API="127.0.0.1:$((port + 3))"

# start NUMBER: the node's process is then $node.
start() {
    base=$((port + 10 * $1))
    "$program" serve --name "trellis-$1" --data-dir "$work/node-$1" --listen "127.0.0.1:$base" \
        --peer-listen "127.0.0.1:$((base + 1))" --admin-listen "127.0.0.1:$((base + 2))" \
        --set "api_listen=127.0.0.1:$((base + 3))" --set "join=127.0.0.1:$((port + 1))" --set downtime_max_hours=1 2>>"$work/log" &
    node=$!
    children="$children $node"
    "$program" health --wait 60 --addr "127.0.0.1:$((base + 2))" >/dev/null
}
say() { printf '%bquit\r\n' "$1" | nc 127.0.0.1 "$port" | tr -d '\r'; }
# put TUBE BODY: prints the job's ID.
put() { say "use $1\r\nput 1 0 60 ${#2}\r\n$2\r\n" | sed -n 's/^INSERTED //p' | grep .; }
keep() { id=$(put "$1" "$2"); echo "$id $2" >>"$work/jobs"; }

# Level 5 cannot read this body's ID, and stores both jobs. Level 7 would drop the second as a duplicate and shift the later IDs,
# so that a replay by its rules would delete the wrong jobs.
write_jobs() {
    for _ in 1 2; do keep unique "{\"x\":NaN,\"id\":\"$1\"}"; done
    for n in 1 2 3 4 5; do
        finished=$(put tail "finished-$1-$n")
        keep tail "$1-$n"
        say "delete $finished\r\n" | grep -q DELETED
        echo "$finished deleted" >>"$work/jobs"
    done
}

start 0
first=$node
start 1
second=$node
start 2
"$program" queues create unique --dedup-from /id --dedup-mode until-started
write_jobs stored
"$program" snapshot --addr "127.0.0.1:$((port + 12))"
write_jobs everywhere
kill -9 "$node"
write_jobs majority
"$program" status --json | tr -d ' \n' | grep -q '"feature_level":5'
"$program" status --json | tr -d ' \n' | grep -q '"leads":true'
kill -STOP "$second"
printf 'put 1 0 60 11\r\nuncommitted\r\n' | timeout 10 nc 127.0.0.1 "$port" >/dev/null &
children="$children $!"
until grep -qr uncommitted "$work/node-0"; do sleep 0.1; done
kill -9 "$first" "$second"
wait "$first" "$second" || true
rm -f "$work"/node-*/LOCK "$work"/node-*/pid
tar -c -z --sparse --owner=0 --group=0 -f cluster-level-5.tar.gz -C "$work" node-0 node-1 node-2 jobs
ls -l cluster-level-5.tar.gz
