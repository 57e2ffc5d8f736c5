# shellcheck shell=sh disable=SC2154 # write-managed.sh sets the variables
# Sourced by write-managed.sh: the state that feature level 5 introduced. It adds the directory level-5 to the archive:
#
#   responses.json    API responses about that state
#   history.json      API responses about a failed job in message history, which backups do not contain

mkdir "$work/level-5"

# Before the snapshot, so that it is in RocksDB.
write_level_5_state() {
    # Keys and labels come from the bodies. Key a has used its rate and has a message left, and one body has no key.
    queues create tenants --key-from /tenant --label-from job=/job --per-key-rate 1/d
    queues send tenants '{"tenant": "a", "job": "first"}'
    queues send tenants '{"tenant": "a", "job": "second"}'
    queues ack tenants "$(queues pull tenants --json | jq -r '.messages[0].lease_id')"
    queues send tenants '{"job": "keyless"}'

    # The second message replaces the first, and stays pending.
    queues create debounced --dedup-from /id
    for version in 1 2; do queues send debounced "{\"id\": 1, \"version\": $version}" --delay 7d; done

    queues create reported --history 3650d
    report_and_finish stored 'bury ID 1'

    queues create changing
    for position in 1 2; do
        jq -n --argjson body "$position" '{messages: [range(100) | {$body, key: "k\(.)"}]}' | api queues/changing/messages -d @- >/dev/null
    done
}

# report_and_finish TEXT COMMAND: a beanstalkd worker reserves a new job, reports an error, and sends COMMAND with the job's ID.
report_and_finish() {
    job=$(queues send reported "\"$1\"" --json | jq -r '.messages[0].id | ltrimstr("msg_")')
    {
        printf 'reserve-job %s\r\n' "$job"
        await reported '.in_flight == 1'
        api "queues/reported/messages/$job/report" -d "{\"error\": \"$1 failed\"}" >&2
        printf '%s\r\nquit\r\n' "$2" | sed "s/ID/$job/"
    } | nc 127.0.0.1 "$port"
}

# After the snapshot. It also records the responses.
write_level_5_log() {
    report_and_finish logged 'delete ID'
    record_responses queues/tenants/keys queues/tenants/stats 'queues/tenants/messages?state=ready' queues/debounced/stats \
        'queues/debounced/messages?state=delayed' queues/reported/stats 'queues/reported/messages?state=dead' >"$work/level-5/responses.json"
    record_responses 'queues/reported/search?state=failed' >"$work/level-5/history.json"
}

# Starts to order the keys of `changing`. That takes some 30 ms, so the node's clock is slowed down first.
start_level_5_change() {
    echo '+0 x0.001' >"$work/clock.new"
    mv "$work/clock.new" "$work/clock"
    api queues/changing -X PATCH -d '{"per_key": {"ordered": true}}' >/dev/null 2>&1 &
    children="$children $!"
    await changing '.settings_pending > 0'
}
