// The response types of `/v1`. `v1/openapi.json` documents their fields.

/**
 * @typedef {object} Summary
 * @property {string} name
 * @property {boolean} managed False for a plain tube, which has no settings.
 * @property {number} ready
 * @property {number} delayed
 * @property {number} in_flight
 * @property {number} buried
 * @property {number} waiting
 * @property {number | null} [workers] Null or absent if the number is unknown.
 * @property {number} [workers_found]
 * @property {number | null} oldest_age_s
 * @property {number} pause_left_s
 * @property {number | null} [failures_last_hour]
 * @property {number} [failed_attempts_last_hour]
 * @property {boolean} [keeps_history] Without history, the number of failed jobs is unknown.
 * @property {number} [failed_jobs] The number of unresolved failed jobs.
 * @property {number} [expired_failed_jobs]
 * @property {number} [dropped_last_hour]
 * @property {{message_id: string, at: string, age_s: number, error: string}} [last_failure]
 * @property {number} [dead]
 * @property {string} [dead_letter_queue]
 * @property {number} [ready_dead_letters]
 * @property {number} [held_dead_letters] The dead letters of other queues that it holds.
 * @property {boolean} [unrecorded_failures] Whether a worker has reported a failure that a plain tube cannot record.
 * @property {Status} [status]
 */

/** @typedef {{code: string, detail: string, needs_attention: boolean, flooding_key?: string}} Status */

/** @typedef {{causes: {cause: string, names?: Record<string, number>, count: number, example_id: string, example_error: string, last_seen_at?: string}[], other: number, at_least: boolean}} Causes */

/** @typedef {Summary & {version?: number, settings?: Settings, consumer?: Consumer, dead_letter_sources?: number, bytes: number}} Queue */

/** @typedef {{kind: 'pull' | 'url' | 'function', version?: number, url?: string, stopped?: string, rests_s?: number, outage_grace_s?: number, headers?: string[], secret?: string}} Consumer */

/**
 * @typedef {object} Settings
 * @property {number | null} max_retries
 * @property {number} retry_delay_s
 * @property {number} retry_delay_max_s
 * @property {string | null} dead_letter_queue
 * @property {'bury' | 'drop'} exhausted
 * @property {number} processing_timeout_s
 * @property {number | null} retention_s
 * @property {number | null} max_messages
 * @property {number | null} max_bytes
 * @property {number | null} ops_per_day
 * @property {number | null} concurrency
 * @property {{starts: number, per_s: number, burst: number} | null} rate
 * @property {{concurrency: number | null, ordered: boolean, fair: boolean, rate?: Settings['rate'], max_messages?: number}} per_key
 * @property {{key?: string[], labels?: Record<string, string>, dedup?: {id: string[], mode: string, max_wait_s?: number}}} [from_body]
 * @property {boolean} closed
 * @property {number} [history_s]
 * @property {number} [history_bytes]
 * @property {number} [failed_history_s]
 */

/** @typedef {Record<'queues' | 'ready' | 'delayed' | 'in_flight' | 'buried' | 'waiting' | 'sent', number> & {ready_dead_letters?: number, failed_jobs?: number, expired_failed_jobs?: number}} Totals */

/** @typedef {{totals: Totals, series?: Series, queues: Summary[], next?: string, silent_groups?: number[]}} Queues */

/** @typedef {'ready' | 'delayed' | 'in_flight' | 'dead'} State */

/**
 * @typedef {object} Message
 * @property {string} id
 * @property {string} [name] The job's class or task.
 * @property {string} [arguments] The JSON text of its decoded arguments.
 * @property {string} [arguments_summary] Its arguments in one line.
 * @property {string} [queue] Present in lists that span queues.
 * @property {State} [state] Omitted for a finished message.
 * @property {string} [body] The JSON text, exactly as it was sent unless `body_base64` is present.
 * @property {string} [body_base64] The exact bytes, if `body` is absent or has been altered.
 * @property {number} body_bytes
 * @property {number} attempt
 * @property {number} failures
 * @property {number} [failures_left]
 * @property {string} [error]
 * @property {number} priority
 * @property {string} sent_at
 * @property {number} [ready_in_ms]
 * @property {number} [lease_ends_in_ms]
 * @property {string} [key]
 * @property {Record<string, string>} [labels]
 * @property {Record<string, {type: string, value: string}>} [attributes]
 * @property {{queue: string, reason: 'attempts' | 'rejected', at: string, failures: number}} [died]
 * @property {{node: string, connection: number}} [held_by]
 * @property {string} [held_since]
 * @property {Worker} [worker]
 * @property {Exit} [finished]
 * @property {boolean} [past_deadline]
 */

/** @typedef {{protocol: 'beanstalk' | 'http' | 'websocket' | 'webhook' | 'sqs' | 'unknown', address: string, name?: string, token?: string}} Worker */

/** @typedef {{id: string, queue: string, since: string, running_ms: number, returns_in_ms?: number}} HeldMessage */

/** @typedef {{worker: Worker, disconnected?: boolean, queues: string[], waiting: number, polling?: number, in_flight: number, messages: HeldMessage[]}} ActiveWorker */

/** @typedef {{workers: ActiveWorker[], more: boolean, silent_groups?: number[]}} Workers */

/**
 * @typedef {object} Attempt
 * @property {number} number
 * @property {string} queue
 * @property {string} started_at
 * @property {number} duration_ms
 * @property {string} outcome
 * @property {Worker} [worker]
 * @property {string} [error]
 * @property {string} [full_error]
 * @property {boolean} [postponed]
 * @property {number} [http_status]
 */

/**
 * @typedef {object} Exit
 * @property {string} queue
 * @property {string} at
 * @property {'done' | 'dropped' | 'expired' | 'deleted' | 'moved' | 'replaced'} outcome
 * @property {string} [replaced_by]
 * @property {boolean} [failed] Whether the job's framework has given up on the job.
 * @property {'retried' | 'dismissed' | 'superseded'} [resolution]
 * @property {boolean} [retried_as_copy]
 * @property {number} attempts
 * @property {string} [moved_to]
 * @property {boolean} has_body
 */

/**
 * @typedef {object} Timeline
 * @property {string} id
 * @property {'live' | 'finished' | 'gap'} status
 * @property {string} summary
 * @property {Message} [message]
 * @property {Attempt[]} attempts
 * @property {number} missing_attempts
 * @property {Exit[]} exits
 * @property {{queue: string, at: string, kind: string, attempts: number}[]} [events]
 */

/**
 * @typedef {Record<State | 'done' | 'failed', number> & Record<'run_p50_ms' | 'run_p95_ms', number | null>
 *   & {name: string, postponed?: number, rejected?: number, failed_jobs?: number, last_error?: {id: string, error: string}}} JobName
 */

/** @typedef {{names: JobName[], other_names: number, at_least: boolean, history_s?: number}} JobNames */

/** @typedef {{complete_since?: string, bytes: number, suspended: boolean, summary: string}} Coverage */

/** @typedef {Messages & {without_body: number, history: Coverage}} SearchResults */

/** @typedef {{messages: Message[], next?: string, examined: number}} Messages */

/** @typedef {{messages: Message[], more: boolean, silent_groups?: number[]}} InFlight */

/**
 * @typedef {object} Schedule
 * @property {string} name
 * @property {number} version
 * @property {string} [cron]
 * @property {string} [zone]
 * @property {string} [at]
 * @property {string} queue
 * @property {string} body The JSON text.
 * @property {string} [body_base64] The exact JSON text, if `body` has been altered.
 * @property {number} priority
 * @property {'once' | 'skip'} missed
 * @property {boolean} paused
 * @property {string[]} next
 * @property {string} [last_at]
 * @property {'sent' | 'skipped' | 'failed'} [last_status]
 * @property {number} [last_missed]
 * @property {string} [error] Why it cannot send, or why its webhook deliveries fail.
 * @property {string} [secret]
 */

/** @typedef {{schedules: Schedule[], next?: string, silent_groups?: number[]}} Schedules */

/** @typedef {{state: 'on' | 'paused' | 'restored', silent_groups?: number[]}} Outgoing */

/** @typedef {{selection: string, count: number, at_least?: boolean, sample: Message[]}} Selection */

/** @typedef {{reason: string, source?: string, count: number}} Skipped */

/** @typedef {{id?: string, status?: 'new' | 'duplicate' | 'replaced' | 'refused', replaced?: string, code?: string, detail?: string}} Sent */

/** @typedef {{key?: string, jobs: number, first_id: string}} FullKey */

/**
 * @typedef {Record<'done' | 'superseded' | 'unchecked' | 'without_body', number>
 *   & {past_deadline?: number, full_keys?: FullKey[], unchecked_reason?: string, start?: string, next?: string}} FailedJobProgress
 */

/**
 * @typedef {Record<'sent' | 'delivered' | 'done' | 'failed' | 'died', number>
 *   & {given_up?: number, retried_as_copy?: number, postponed?: number, done_in_plain_tubes?: number}} Rates
 */

/**
 * @typedef {Rates & Record<'moved_in' | 'dropped' | 'expired' | 'deleted' | 'moved_out' | 'duplicates', number>} Counts
 */

/** @typedef {{count: number, p50_ms: number, p95_ms: number}} Percentiles */

/** @typedef {{queue: Queue, backlog: number, reported?: number, totals?: Counts, per_minute?: Rates, wait?: Percentiles, run?: Percentiles}} Stats */

/** @typedef {{step_s: number, steps: (Counts & {at: string, ready?: number})[]}} Series */

/** @typedef {{keys: {key: string, waiting: number, in_flight: number, messages?: number, full?: boolean, blocked: boolean, blocked_by?: string}[], next?: string}} Keys */

/**
 * @typedef {object} Member
 * @property {string} name
 * @property {string} [id]
 * @property {string} [address]
 * @property {boolean} leader
 * @property {boolean} voter
 * @property {boolean} present
 * @property {string | null} [activity] Its part in a join or replacement.
 * @property {string | null} why_absent
 * @property {string | null} [slow]
 * @property {string | null} version
 * @property {number | null} lag
 * @property {{free: number, total: number} | null} [disk]
 */

/**
 * @typedef {object} Cluster
 * @property {string} [name]
 * @property {string} node
 * @property {string} version
 * @property {boolean} ready
 * @property {string[]} not_ready
 * @property {string | null} leader
 * @property {Member[]} members
 * @property {Memory} [memory]
 * @property {Assessment} [assessment]
 * @property {Shard[]} [groups] Present if the cluster has several shards.
 */

/** @typedef {{group: number, queues: string[], silent: boolean, leader: string | null, members: Member[], memory?: Memory, assessment?: Assessment}} Shard */

/**
 * @typedef {object} Assessment
 * @property {number | null} failure_tolerance
 * @property {string | null} note
 * @property {{node: string, name: string, counts: boolean, reason: string | null}[]} voters
 * @property {{name: string, node: string, cause: string, next_step: string}[]} warnings
 */

/** @typedef {{used: number, allowed: number}} Memory */

export {};
