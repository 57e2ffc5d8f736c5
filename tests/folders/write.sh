#!/bin/sh
# Writes the data folder that tests/e2e/upgrade/rolling.rs opens, with the program of a release, into an archive beside this script.
#
#   sh tests/folders/write.sh 500ebc8
#
# Do it once for each release that writes another format, and never again for that one: the archive is what users have.
# In it are jobs in every state, some in a snapshot and some in the log only, as kill -9 left them.
set -eu

cd "$(dirname "$0")"
commit=${1:?which commit?}
program=$(sh ../scripts/old.sh "$commit")
port=${PORT:-23990}
work=$(mktemp -d)
trap 'kill -9 "${node:-}" 2>/dev/null || true; rm -rf "$work"' EXIT

say() { printf %b "$1" | nc -q 5 127.0.0.1 "$port"; }
until_it_says() { until say "$1" 2>/dev/null | grep -q "$2"; do sleep 0.1; done; }

"$program" serve --name trellis-0 --data-dir "$work/node-0" --listen "127.0.0.1:$port" \
    --peer-listen "127.0.0.1:$((port + 1))" --admin-listen "127.0.0.1:$((port + 2))" 2>"$work/log" &
node=$!
until_it_says 'stats\r\nquit\r\n' OK

large=$(head -c 60000 /dev/zero | tr '\0' x)
say 'use mail\r\nput 5 0 60 9\r\ntwo\r\nline\r\nput 1 0 60 6\r\nurgent\r\nquit\r\n'
printf 'use mail\r\nput 9 0 60 60000\r\n%s\r\nquit\r\n' "$large" | nc -q 5 127.0.0.1 "$port"
# 4: buried. 5: delayed for 120 years. 6: deleted. 7: released once.
say 'use states\r\nwatch states\r\nignore default\r\nput 1 0 60 6\r\nburied\r\nreserve\r\nbury 4 77\r\nput 1 4000000000 60 7\r\ndelayed\r\nquit\r\n'
say 'use states\r\nwatch states\r\nignore default\r\nput 1 0 60 4\r\ngone\r\nreserve\r\ndelete 6\r\nput 1 0 60 8\r\nreleased\r\nreserve\r\nrelease 7 3 0\r\nquit\r\n'
"$program" snapshot --addr "http://127.0.0.1:$((port + 2))"
# What follows is in the log only. 8 waits in a paused tube, 9 is held while the node dies, 10 was kicked, 3 goes.
say 'use paused\r\nput 1 0 60 6\r\npaused\r\npause-tube paused 4000000000\r\nuse held\r\nput 1 0 4000000000 4\r\nheld\r\nquit\r\n'
say 'use kicked\r\nput 1 4000000000 60 6\r\nkicked\r\nkick 1\r\ndelete 3\r\nquit\r\n'
(printf 'watch held\r\nreserve\r\n'; sleep 60) | nc 127.0.0.1 "$port" >/dev/null &
holder=$!
until_it_says 'stats-job 9\r\nquit\r\n' 'state: reserved'
kill -9 $node $holder
rm -f "$work/node-0/LOCK" "$work/node-0/pid"
tar -c -z --sparse --owner=0 --group=0 -f "$commit.tar.gz" -C "$work" node-0
ls -l "$commit.tar.gz"
