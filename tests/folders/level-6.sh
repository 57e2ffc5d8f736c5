# shellcheck shell=sh disable=SC2154 # write-managed.sh sets the variables
# Sourced by write-managed.sh: the state that feature level 6 introduced. It adds the directory level-6 to the archive:
#
#   responses.json    the statistics of the queue `payments`, which has two unresolved failed jobs and a dismissed one
#   history.json      API responses about its failed jobs and their traces. Of this history, backups have at most the unresolved jobs
#
# The history of the queue `uncopied` has 12 messages, most of whose bodies are not yet copied into their records (ADR 0033).

mkdir "$work/level-6"

# A copy is deferred only if the body must be read from the disk, so this restarts the node to empty its caches.
write_level_6_uncached_bodies() {
    queues create uncopied --history 3650d
    jq -n '{messages: [range(12) | {body: {n: ., padding: ("x" * (if . < 8 then 20000 else 1 end))}}]}' |
        api queues/uncopied/messages -d @- >/dev/null
    "$program" snapshot
    kill "$node"
    wait "$node"
    start_node
    await uncopied '.ready == 12'
}

# Before the snapshot, so that it is in RocksDB.
write_level_6_state() {
    queues create payments --history 3650d
    give_up 1 stored
    give_up 2 dismissed
    queues dismiss payments "$job"
    defer_copies
}

# give_up NUMBER TEXT: as in Laravel, a worker deletes a new job and then reports its error. The job's ID is then $job.
give_up() {
    queues send payments "{\"uuid\": \"00000000-0000-4000-8000-00000000000$1\", \"displayName\": \"Pay\", \"place\": \"$2\"}"
    lease=$(queues pull payments --json | jq -r '.messages[0].lease_id')
    job=${lease%.*}
    queues ack payments "$lease"
    jq -n --arg text "$2" '{error: "\($text) failed", trace: ("in Pay.php\n" * 40 + "end of the \($text) trace")}' |
        api "queues/payments/messages/$job/report" -d @-
}

thread_id() { grep -lx "$1" /proc/"$node"/task/*/comm | cut -d / -f 5; }

# The state's writer and the copier each stop reading bodies after 20 ms, so strace makes one read take longer than that. It also
# prolongs the pause after the copier's first step until the node is killed. The process of strace is $tracer.
defer_copies() {
    strace -p "$(thread_id state-writer)" -p "$(thread_id state-copier)" -e trace=pread64,clock_nanosleep \
        -e inject=pread64:delay_enter=30ms -e inject=clock_nanosleep:delay_enter=3600s 2>"$work/trace" &
    tracer=$!
    children="$children $tracer"
    until [ "$(grep -cs attached "$work/trace")" = 2 ]; do kill -0 "$tracer"; sleep 0.1; done
    queues purge uncopied --yes
    # The copier takes a step only if the writer has deferred a copy.
    until grep -q clock_nanosleep "$work/trace"; do sleep 0.1; done
}

# After the snapshot. It also records the responses.
write_level_6_log() {
    give_up 3 logged
    record_responses queues/payments/stats >"$work/level-6/responses.json"
    timelines=$(api 'queues/payments/search?state=failed' | jq -r '"messages/" + .messages[].id')
    # shellcheck disable=SC2086 # one path per word
    record_responses 'queues/payments/search?state=failed' queues/payments/failed-jobs/causes $timelines >"$work/level-6/history.json"
}
