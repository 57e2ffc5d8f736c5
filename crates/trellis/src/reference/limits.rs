//! The reference of the fixed limits that users can meet, from the constants that enforce them.

use trellis_types::limits;

use super::table;

const INTRODUCTION: &str = "# Limits

Memory and disk usually limit a cluster first; see [capacity](../operations/three-machines.md). The [settings](settings.md), the
[commands](cli.md) and the [HTTP API](http-api.md) give the range of each value that you can choose. The guarantees list
[further limits](guarantees.md#further-limits).

";

/// Formats an amount in the largest of the `units` that divides it.
fn format(amount: impl TryInto<u64>, units: &[(u64, &str)]) -> String {
    let amount = amount.try_into().ok().expect("a limit fits into 64 bits");
    let (size, name) = (units.iter())
        .find(|(size, _)| amount.is_multiple_of(*size))
        .expect("the last unit is 1");
    let number = amount / size;
    match (number / 1_000, number % 1_000) {
        (0, _) => format!("{number}{name}"),
        (thousands, rest) => format!("{thousands},{rest:03}{name}"),
    }
}

fn count(amount: impl TryInto<u64>) -> String {
    format(amount, &[(1_000_000, " million"), (1, "")])
}

fn bytes(amount: impl TryInto<u64>) -> String {
    let units = [
        (1 << 40, " TiB"),
        (1 << 20, " MiB"),
        (1 << 10, " KiB"),
        (1, " bytes"),
    ];
    format(amount, &units)
}

fn seconds(amount: impl TryInto<u64>) -> String {
    let units = [(86_400, " d"), (3_600, " h"), (60, " min"), (1, " s")];
    format(amount, &units)
}

#[rustfmt::skip]
pub(super) fn page() -> String {
    let sections = [
        ("Cluster and shard", vec![
            ("Shards", count(limits::GROUPS_MAX)),
            ("Placement patterns", count(limits::ROUTING_RULES_MAX)),
            ("Jobs of a shard", count(limits::JOBS_MAX_DEFAULT)),
            ("Total body size of a shard", bytes(limits::JOB_BYTES_MAX_DEFAULT)),
            ("Tubes of a shard", count(limits::TUBES_MAX_DEFAULT)),
            ("Managed queues of a shard", count(limits::QUEUES_MAX)),
            ("Queues of a shard at which automatic conversion stops", count(limits::CONVERSION_SHARD_QUEUES_MAX)),
            ("The same, counting those that one token may convert", count(limits::CONVERSION_CLIENT_QUEUES_MAX)),
            ("Schedules, cluster tokens, SQS redrive tasks and Adf pulls together", count(limits::DOCUMENTS_MAX)),
            ("Permissions of a new token", count(limits::TOKEN_PERMISSIONS_MAX)),
        ]),
        ("Node", vec![
            ("beanstalkd connections, by default and with enough memory", count(limits::CONNECTIONS_MAX_DEFAULT)),
            ("Connections of an HTTP port, and long polls of a client, with enough memory", count(limits::API_CONNECTIONS_MAX)),
            ("beanstalkd clients of other shards", count(limits::REMOTE_SESSIONS_MAX)),
            ("Networks in an allow list", count(limits::ALLOW_LIST_MAX)),
        ]),
        ("beanstalkd protocol", vec![
            ("Job body by default", bytes(limits::BODY_BYTES_DEFAULT)),
            ("Job body with `body_bytes_max`", bytes(limits::BODY_BYTES_MAX)),
            ("Name of a tube or queue", bytes(limits::TUBE_NAME_BYTES_MAX)),
            ("Watched tubes of a connection", count(limits::WATCH_NAMES_MAX_DEFAULT)),
        ]),
        ("Proxy", vec![
            ("Unanswered commands of a connection; further ones wait", count(limits::RESUMABLE_REPLIES_MAX)),
            ("Records of a shard's proxied sessions; beyond that, a new session's writes get `OUT_OF_MEMORY`", bytes(limits::RESUMABLE_BYTES_MAX)),
            ("Age of a session's first write when it reaches the log", seconds(limits::RESUMABLE_COMMAND_AGE_MAX_MS / 1_000)),
            ("Time for which the record of an interrupted session without reservations is kept", seconds(limits::RESUMABLE_RETENTION_MS / 1_000)),
        ]),
        ("Message", vec![
            ("Body that is sent over HTTP, unless `body_bytes_max` is higher", bytes(limits::MESSAGE_BODY_BYTES_MAX)),
            ("Body that history keeps", bytes(limits::HISTORY_BODY_BYTES_MAX)),
            ("Key", bytes(limits::KEY_BYTES_MAX)),
            ("Labels", count(limits::LABELS_MAX)),
            ("Total size of the labels", bytes(limits::LABELS_BYTES_MAX)),
            ("Deduplication ID or idempotency key", bytes(limits::IDEMPOTENCY_KEY_BYTES_MAX)),
            ("Time for which an idempotency key is remembered", seconds(limits::IDEMPOTENCY_WINDOW_MS / 1_000)),
            ("Visibility timeout", seconds(limits::LEASE_SECONDS_MAX)),
            ("Delay of a retry", seconds(limits::MESSAGE_DELAY_SECONDS_MAX)),
            ("JSON Pointers for a key or deduplication ID", count(limits::POINTERS_MAX)),
            ("Length of a JSON Pointer", bytes(limits::POINTER_BYTES_MAX)),
            ("Part of a body that JSON Pointers see", bytes(limits::POINTER_SCAN_BYTES_MAX)),
            ("Levels of a body that JSON Pointers see", count(limits::POINTER_DEPTH_MAX)),
            ("Stored error text", bytes(limits::ERROR_BYTES_MAX)),
            ("Error text in history, if it is sent over HTTP", bytes(limits::FULL_ERROR_BYTES_MAX)),
            ("Stored worker name", bytes(limits::WORKER_TEXT_BYTES_MAX)),
        ]),
        ("HTTP API", vec![
            ("Request body, except for sends, puts, imports, copies and failure reports", bytes(limits::API_REQUEST_BYTES_MAX)),
            ("Messages of a send, resend, pull, settle or WebSocket batch", count(limits::MESSAGES_PER_COMMAND_MAX)),
            ("Total body size of a send, unless `body_bytes_max` is higher", bytes(limits::SEND_BATCH_BYTES_MAX)),
            ("Total body size of a pull or SQS receive, with enough memory; one message may be larger", bytes(limits::PULLED_BYTES_MAX)),
            ("IDs of a bulk action", count(limits::BULK_MESSAGES_MAX)),
            ("Labels in a filter", count(limits::FILTER_LABELS_MAX)),
        ]),
    ];
    let mut page = INTRODUCTION.to_owned();
    for (title, items) in sections {
        let rows: Vec<_> = items.into_iter().map(|(item, limit)| [item.to_owned(), limit]).collect();
        page += &format!("## {title}\n\n{}", table(["Item", "Maximum"], &rows));
    }
    page
}
