# shellcheck shell=sh disable=SC2154 # write-managed.sh sets the variables
# Sourced by write-managed.sh: the state that feature level 7 introduced. It adds the directory level-7 to the archive:
#
#   token    a token that may only convert the tubes `auto.*`
#
# The queue `auto.kept` keeps failed jobs longer than successes. The only failed job of `auto.expired` has expired.

mkdir "$work/level-7"

# Before the snapshot, so that it is in RocksDB.
write_level_7_state() {
    api tokens -d '{"name": "converter", "rights": ["convert:auto.*"]}' | jq -j .token >"$work/level-7/token"
    api queues/auto.expired/convert -X POST
    queues send auto.expired '{"uuid": "00000000-0000-4000-8000-000000000007", "displayName": "Pay"}'
    lease=$(queues pull auto.expired --json | jq -r '.messages[0].lease_id')
    queues ack auto.expired "$lease"
    api "queues/auto.expired/messages/${lease%.*}/report" -d '{"error": "declined"}'
    queues set auto.expired --history off --yes
    await auto.expired '.expired_failed_jobs == 1'
}

# After the snapshot.
write_level_7_log() {
    api queues/auto.kept/convert -X POST
    queues set auto.kept --history 1d --failed-history 3650d --yes
}
