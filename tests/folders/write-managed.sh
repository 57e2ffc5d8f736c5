#!/bin/sh
# Writes the archive that tests/e2e/upgrade/data_dirs opens, with the binary of a release that has managed queues. Needs curl, jq, nc,
# libfaketime, strace, and root so that strace can attach to the node.
#
#   sh tests/folders/write-managed.sh ce5ddb2
#
# The archive has a data directory as kill -9 left it (node-0), a backup (backup.trellis), the release's own API
# responses (expected.json), and a token and a webhook secret that are valid only for this data. Write it once per release.
# The scripts level-N.sh add to it.
set -eu

cd "$(dirname "$0")"
commit=${1:?which commit?}
program=$(sh ../scripts/old.sh "$commit")
port=${PORT:-23990}
work=$(mktemp -d)
children=
trap 'kill -9 $children 2>/dev/null || true; rm -rf "$work"' EXIT

# The file `clock` sets the speed of the node's clock.
echo '+0 x1' >"$work/clock"
start_node() {
    LD_PRELOAD=$(dpkg --listfiles libfaketime | grep '/libfaketimeMT.so.1$') FAKETIME_TIMESTAMP_FILE=$work/clock FAKETIME_NO_CACHE=1 \
        FAKETIME_XRESET=1 FAKETIME_FORCE_MONOTONIC_FIX=0 \
        "$program" serve --name trellis-0 --data-dir "$work/node-0" --listen "127.0.0.1:$port" \
        --peer-listen "127.0.0.1:$((port + 1))" --admin-listen "127.0.0.1:$((port + 2))" \
        --set "api_listen=127.0.0.1:$((port + 3))" --set push_allow=127.0.0.0/8 --set keep_reservations=ttr 2>>"$work/log" &
    node=$!
    children="$children $node"
}
start_node
export TRELLIS_ADDR="127.0.0.1:$((port + 2))" TRELLIS_API="127.0.0.1:$((port + 3))"

say() { printf '%bquit\r\n' "$1" | nc 127.0.0.1 "$port"; }
api() { path=$1; shift; curl -sS --noproxy '*' --fail-with-body "http://$TRELLIS_API/v1/$path" "$@"; }
queues() { "$program" queues "$@"; }
await() { until api "queues/$1" 2>/dev/null | jq -e "$2" | grep -q true; do sleep 0.1; done; }
# Prints an object that maps each of these paths to its response.
record_responses() { for each; do api "$each" | jq --arg path "/$each" '{($path): .}'; done | jq -s add; }
await default '.name == "default"'
. ./level-3.sh
. ./level-4.sh
. ./level-5.sh
. ./level-6.sh
. ./level-7.sh

# Message 1 is a dead letter, 2 awaits a retry and blocks 3, and 4 has another key.
queues create ledger --per-key-ordered --per-key-fair --dead-letter-queue failed --create-dead-letter-queue
for n in 1 2 3; do queues send ledger "$n" --key a --label "n=$n"; done
queues pull ledger
api queues/ledger/settle -d '{"dead": [{"lease_id": "1.1", "error": "rejected"}]}'
queues pull ledger
queues fail ledger 2.1 --error declined --delay 7d
api queues/ledger/messages -H 'Idempotency-Key: once' -d '{"body": 4, "key": "b", "dedup": {"id": "four", "mode": "until_done"}}'

# Every limit. Message 5 is buried, 6 is delayed, and 7 is a beanstalkd put that is not UTF-8.
queues create limited --max-retries 0 --exhausted bury --retention 3650d --max-messages 9 --max-bytes 999 \
    --ops-per-day 999 --concurrency 2 --rate 100/s --per-key-concurrency 1 --processing-timeout 77
queues send limited 5
queues pull limited
queues fail limited 5.1 --error broken
queues send limited 6 --delay 7d --priority 3
say 'use limited\r\nput 1 0 600 2\r\n\0377\n\r\n'
queues set limited --closed

# Plain jobs in a paused tube: 8 is buried, 9 is delayed, and 10 is ready.
say 'use plain\r\nput 1 0 60 1\r\n8\r\nreserve-job 8\r\nbury 8 7\r\nput 1 4000000000 60 1\r\n9\r\nput 1 0 60 2\r\n10\r\n'
queues pause plain
api tokens -d '{"name": "reader", "rights": ["read:ledger"]}' | jq -j .token >"$work/token"
"$program" tubes place 'placed.*' --group 0
write_level_6_uncached_bodies
write_level_3_state
write_level_4_state
write_level_5_state
write_level_7_state
write_level_6_state
"$program" snapshot

# The rest is only in the log. The webhook is paused, so nothing connects to its URL.
queues create hook
queues pause hook
"$program" webhooks set hook --url "http://$TRELLIS_API/unused" >/dev/null
"$program" webhooks rotate-secret hook --json | jq -j .secret >"$work/secret"
queues send hook 11
queues create batch
api queues/batch/consumer -X PUT -d '{"kind": "function"}'
queues create ticks
"$program" schedules create leap --cron '0 0 29 2 *' --zone Europe/Berlin --queue ticks --body '{"n": 1}'
"$program" schedules run leap
"$program" schedules pause leap
"$program" schedules create once --at 2999-01-01T00:00:00Z --url "http://$TRELLIS_API/unused" >/dev/null
moved=$(queues send ticks 13 --label moved=yes --json | jq '.messages[0].id')
api queues/ticks/actions -d "{\"action\": \"move\", \"to\": \"batch\", \"ids\": [$moved]}"
write_level_3_log
write_level_5_log
write_level_6_log
write_level_7_log

paths='schedules tokens queues/ledger/keys'
for queue in ledger failed limited plain hook batch ticks schedule%2Fonce archived options events.fifo; do
    paths="$paths queues/$queue/stats"
    for state in ready delayed dead; do paths="$paths queues/$queue/messages?state=$state"; done
done
# shellcheck disable=SC2086 # one path per word
record_responses $paths >"$work/expected.json"

# A waiting pull, and two messages on their last attempt: 14 is reserved by a connection, and 15 is leased.
queues create idle
"$program" queues pull idle --wait 60 2>/dev/null &
children="$children $!"
await idle '.waiting == 1'
queues create last --max-retries 0 --exhausted bury --processing-timeout 5
reserved=$(queues send last 14 --json | jq -r '.messages[0].id | ltrimstr("msg_")')
queues send last 15
printf 'reserve-job %s\r\n' "$reserved" | nc 127.0.0.1 "$port" &
children="$children $!"
await last '.in_flight == 1'
queues pull last --idempotency-key pull
start_level_5_change
"$program" backup save "$work/backup.trellis"
api queues/last | jq -e '.in_flight == 2'
api queues/changing | jq -e '.settings_pending > 0'
kill -9 $node $tracer
wait $node || true
rm -f "$work/node-0/LOCK" "$work/node-0/pid"
tar -c -z --sparse --owner=0 --group=0 -f "$commit.tar.gz" -C "$work" node-0 backup.trellis expected.json token secret level-3 level-4 level-5 level-6 level-7
ls -l "$commit.tar.gz"
