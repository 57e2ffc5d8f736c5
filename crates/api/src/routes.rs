//! The route table. Operation types, routing, permissions and the OpenAPI document all derive from
//! it.

use std::{collections::BTreeMap, sync::LazyLock};

use http::Method;
use trellis_types::TubeName;
use utoipa::OpenApi;

use crate::{
    bulk::{Action, NewSelection, Progress, Selection},
    causes::{CauseQuery, Causes},
    cluster::{Cluster, Outgoing},
    consumer::{Consumer, NewConsumer, Rotation},
    conversion::{Conversion, ConversionQuery},
    copy::{CopiedMessage, MessageEdit},
    delivery::{Pull, PulledMessages, Settle, Settled},
    error::ProblemBody,
    failed_jobs::{FailedJobProgress, FailedJobSelection},
    history::{SearchQuery, SearchResults, Timeline},
    import::ImportedMessages,
    messages::{BodyFormat, InFlight, InFlightQuery, Message, Messages},
    names::{FailureReport, InsertedJob, JobNames, NewJob, ReportQuery},
    openapi::{
        Failure, IdempotencyKey, MessagePage, MessageParams, MessagePath, QueuePath, SchedulePath,
        SearchParams, StateParam, TokenPath, WorkerName, complete_document,
    },
    operation::{Operation, Placement, QueryParams as _, Route, Scope, Workload},
    queues::{DeleteQuery, Pause, Preview, ProposedChange, Queue, QueueQuery, Queues},
    raw::{Params, RawRequest},
    resend::{Resend, ResendQuery, ResentMessages},
    schedules::{
        DryRun, NewSchedule, QueueSchedules, Run, Schedule, ScheduleName, ScheduleQuery, Schedules,
    },
    search::{DeadLetterQuery, MessageQuery},
    send::{NewMessages, SentMessages},
    settings::ChangedSettings,
    stats::{KeyQuery, Keys, Series, SeriesQuery, Stats, Usage, UsageQuery},
    tokens::{Access, MadeToken, NewToken, Tokens},
    workers::{WorkerQuery, Workers},
};

/// Defines the operation types, [`OperationId`], [`ROUTES`] and the OpenAPI paths. An entry's doc
/// comment becomes its summary and description in the OpenAPI document. Each entry has this form:
///
/// ```text
/// Name(path parameters, query, body) -> response {
///     method "path", access on scope at placement as workload, flags of `Route`;
///     operation_id(attributes of `utoipa::path`)
///     status (attributes of the response)
/// }
/// ```
macro_rules! routes {
    (@method get) => { Method::GET };
    (@method put) => { Method::PUT };
    (@method post) => { Method::POST };
    (@method patch) => { Method::PATCH };
    (@method delete) => { Method::DELETE };
    ($(
        $(#[doc = $doc:tt])+
        $name:ident($params:ty, $query:ty, $body:ty) -> $response:ty {
            $method:tt $path:tt, $access:ident on $scope:ident at $placement:ident as $workload:ident $(, $flag:ident)*;
            $id:ident($($attributes:tt)+)
            $status:tt ($($success:tt)+)
        }
    )+) => {
        $(
            $(#[doc = $doc])+
            #[derive(Clone, Copy, Debug)]
            pub struct $name;

            impl Operation for $name {
                type Path = $params;
                type Query = $query;
                type Body = $body;
                type Response = $response;

                const ROUTE: Route = {
                    #[allow(unused_mut, reason = "most routes have no flags")]
                    let mut route = Route {
                        method: routes!(@method $method),
                        path: $path,
                        status: $status,
                        access: Access::$access,
                        scope: Scope::$scope,
                        placement: Placement::$placement,
                        workload: Workload::$workload,
                        is_conditional: false,
                        is_large: false,
                        has_jobs: false,
                    };
                    $(route.$flag = true;)*
                    route
                };
            }

            $(#[doc = $doc])+
            #[utoipa::path($method, path = $path, $($attributes)+, responses((status = $status, $($success)+), Failure))]
            #[allow(dead_code, reason = "utoipa describes functions")]
            fn $id() {}
        )+

        /// Identifies an operation at run time.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum OperationId {
            $($(#[doc = $doc])+ $name,)+
        }

        /// All routes.
        pub static ROUTES: &[(OperationId, Route)] = &[$((OperationId::$name, $name::ROUTE)),+];

        #[derive(OpenApi)]
        #[openapi(
            paths($($id),+),
            components(schemas(ProblemBody)),
            info(title = "Trellis", description = "The HTTP API for managed queues: messages with retries, dead letters, leases and limits"),
        )]
        struct Document;
    };
}

routes! {
    /// List queues and plain tubes
    ///
    /// Only queues that the token may read are listed and counted in `totals`.
    ListQueues((), QueueQuery, ()) -> Queues {
        get "/v1/queues", Read on AnyQueue at AllGroups as Scan;
        list_queues(tag = "queues", params(QueueQuery))
        200 (body = Queues)
    }

    /// Show a queue or plain tube
    ShowQueue(TubeName, (), ()) -> Queue {
        get "/v1/queues/{queue}", Read on Queue at QueueOwner as Lookup;
        show_queue(tag = "queues", params(QueuePath))
        200 (body = Queue, headers(("ETag" = String, description = "The version of the settings")))
    }

    /// Create a queue or replace its settings
    ///
    /// Omitted settings get their defaults, except that a queue keeps `exhausted`, `sqs` and the
    /// three settings of its history, and a webhook queue also its `concurrency`. A plain tube
    /// becomes a queue and keeps its jobs. With `If-None-Match: *` the queue must not exist; with
    /// `If-Match` it must have that version.
    PutQueue(TubeName, (), ChangedSettings) -> Queue {
        put "/v1/queues/{queue}", Admin on Queue at QueueOwner as Command, is_conditional;
        put_queue(tag = "queues", params(QueuePath), request_body = Option<ChangedSettings>)
        200 (body = Queue, headers(("ETag" = String, description = "The version of the settings")))
    }

    /// Change settings of a queue
    PatchQueue(TubeName, (), ChangedSettings) -> Queue {
        patch "/v1/queues/{queue}", Admin on Queue at QueueOwner as Command, is_conditional;
        patch_queue(tag = "queues", params(QueuePath), request_body = Option<ChangedSettings>)
        200 (body = Queue, headers(("ETag" = String, description = "The version of the settings")))
    }

    /// Convert a tube with the default settings
    ///
    /// Works like `trellis tubes convert`, but never changes an existing queue. The tube need not
    /// exist. Fails with `conversion_limit` if the shard has too many queues.
    ConvertTube(TubeName, ConversionQuery, ()) -> Conversion {
        post "/v1/queues/{queue}/convert", Convert on Queue at QueueOwner as Command;
        convert_tube(tag = "queues", params(QueuePath, ConversionQuery))
        200 (body = Conversion)
    }

    /// Delete a queue
    ///
    /// A queue with messages needs a selection that includes all of them; otherwise nothing is
    /// deleted. If the deletion takes more than 10 s, it continues in the background and
    /// `not_empty` has a `selection` with which to repeat the request. The queue's history is
    /// deleted too. If it has unresolved failed jobs, that needs `failed_jobs=true`.
    DeleteQueue(TubeName, DeleteQuery, ()) -> () {
        delete "/v1/queues/{queue}", Admin on Queue at QueueOwner as BulkChange, is_conditional;
        delete_queue(tag = "queues", params(QueuePath, DeleteQuery))
        204 (description = "The queue is deleted")
    }

    /// Validate a change without applying it
    ///
    /// Checks values, permissions and shard placement, and counts the messages that the change
    /// would discard. Neither the queue nor its dead-letter queue has to exist yet, so the
    /// dead-letter chain is not checked.
    PreviewQueue(TubeName, (), ProposedChange) -> Preview {
        post "/v1/queues/{queue}/preview", Admin on Queue at QueueOwner as Scan;
        preview_queue(tag = "queues", params(QueuePath), request_body = Option<ProposedChange>)
        200 (body = Preview)
    }

    /// Import messages with their attempts and state
    ///
    /// Appends up to 100 messages with up to 512 KiB of bodies, or one of up to 2.5 MiB. The
    /// queue's limits apply, and each message has its own `status`.
    ImportMessages(TubeName, (), ImportedMessages) -> SentMessages {
        post "/v1/queues/{queue}/import", Admin on Queue at QueueOwner as Command, is_large;
        import_messages(tag = "messages", params(QueuePath, IdempotencyKey), request_body = ImportedMessages)
        200 (body = SentMessages)
    }

    /// Pause a queue or plain tube
    ///
    /// Messages are accepted but not delivered.
    PauseQueue(TubeName, (), Pause) -> () {
        post "/v1/queues/{queue}/pause", Admin on Queue at QueueOwner as Command;
        pause_queue(tag = "queues", params(QueuePath), request_body = Option<Pause>)
        204 (description = "The queue is paused")
    }

    /// Resume a queue or plain tube
    ResumeQueue(TubeName, (), ()) -> () {
        post "/v1/queues/{queue}/resume", Admin on Queue at QueueOwner as Command;
        resume_queue(tag = "queues", params(QueuePath))
        204 (description = "The queue is not paused")
    }

    /// Set the consumer of a queue
    ///
    /// With `url`, each message is sent in its own request, signed according to [Standard
    /// Webhooks](https://www.standardwebhooks.com). With `If-None-Match: *` the queue must have no
    /// consumer; with `If-Match` its consumer must have that version.
    PutConsumer(TubeName, (), NewConsumer) -> Consumer {
        put "/v1/queues/{queue}/consumer", Admin on Queue at QueueOwner as Command, is_conditional;
        put_consumer(tag = "queues", params(QueuePath, IdempotencyKey), request_body = NewConsumer)
        200 (body = Consumer, headers(("ETag" = String, description = "The version of the consumer")))
    }

    /// Remove the consumer of a queue
    DeleteConsumer(TubeName, (), ()) -> () {
        delete "/v1/queues/{queue}/consumer", Admin on Queue at QueueOwner as Command, is_conditional;
        delete_consumer(tag = "queues", params(QueuePath))
        204 (description = "Any worker may pull")
    }

    /// Rotate the webhook secret of a queue
    ///
    /// During the overlap, webhooks are signed with both the old and the new secret.
    RotateSecret(TubeName, (), Rotation) -> Consumer {
        post "/v1/queues/{queue}/consumer/rotate-secret", Admin on Queue at QueueOwner as Command, is_conditional;
        rotate_secret(tag = "queues", params(QueuePath, IdempotencyKey), request_body = Option<Rotation>)
        200 (body = Consumer, headers(("ETag" = String, description = "The version of the consumer")))
    }

    /// Send messages
    ///
    /// Each message of a batch is accepted or refused individually, so check each `status`. A batch
    /// has up to 100 messages and 256 KiB of bodies, or `body_bytes_max` if that is more. A W3C
    /// `traceparent` header becomes a label of each message.
    SendMessages(TubeName, (), NewMessages) -> SentMessages {
        post "/v1/queues/{queue}/messages", Produce on Queue at QueueOwner as Command, has_jobs;
        send_messages(tag = "messages", params(QueuePath, IdempotencyKey), request_body = NewMessages)
        200 (body = SentMessages)
    }

    /// Put a job
    ///
    /// Works like beanstalkd's `put`, and so creates a plain tube if the name is unknown. It
    /// refuses an idempotency key.
    PutJob(TubeName, (), NewJob) -> InsertedJob {
        post "/v1/queues/{queue}/put", Produce on Queue at QueueOwner as Command, has_jobs;
        put_job(tag = "messages", params(QueuePath), request_body = NewJob)
        200 (body = InsertedJob)
    }

    /// Pull messages
    ///
    /// Settle each `lease_id` within `lease_ends_in_ms`, or the message is delivered again.
    PullMessages(TubeName, BodyFormat, Pull) -> PulledMessages {
        post "/v1/queues/{queue}/pull", Consume on Queue at QueueOwner as Command;
        pull_messages(tag = "messages", params(QueuePath, IdempotencyKey, WorkerName, BodyFormat), request_body = Option<Pull>)
        200 (body = PulledMessages)
    }

    /// Settle deliveries
    ///
    /// Safe to retry: a message that was already acknowledged is reported as `unknown`.
    SettleMessages(TubeName, (), Settle) -> Settled {
        post "/v1/queues/{queue}/settle", Consume on Queue at QueueOwner as Command;
        settle_messages(tag = "messages", params(QueuePath), request_body = Option<Settle>)
        200 (body = Settled)
    }

    /// Report why a job failed
    ///
    /// For beanstalkd workers, whose protocol cannot carry an error. It records the error for the
    /// job's latest attempt, and never changes delivery. A report that names an earlier attempt is
    /// ignored. If the queue keeps history, a job that was already deleted is accepted too, and
    /// then shows as failed. The request may have 4 MiB, and its texts are shortened.
    ReportFailure((TubeName, String), ReportQuery, FailureReport) -> () {
        post "/v1/queues/{queue}/messages/{id}/report", Consume on Queue at QueueOwner as Command, is_large;
        report_failure(tag = "messages", params(QueuePath, MessagePath, ReportQuery), request_body = Option<FailureReport>)
        204 (description = "The error is recorded, or a later attempt has begun")
    }

    /// List messages
    ///
    /// Also lists the jobs of a plain tube. `label.NAME=VALUE` filters by label.
    ListMessages(TubeName, MessageQuery, ()) -> Messages {
        get "/v1/queues/{queue}/messages", Read on Queue at QueueOwner as Scan;
        list_messages(tag = "messages", params(QueuePath, StateParam, MessageParams, MessagePage, BodyFormat))
        200 (body = Messages)
    }

    /// Show a message
    ShowMessage((TubeName, String), BodyFormat, ()) -> Message {
        get "/v1/queues/{queue}/messages/{id}", Read on Queue at QueueOwner as Lookup;
        show_message(tag = "messages", params(QueuePath, MessagePath, BodyFormat))
        200 (body = Message)
    }

    /// Search messages in all states
    ///
    /// Includes finished messages if the queue keeps history. One request examines up to 100,000
    /// messages, so follow `next` until it is omitted. `label.NAME=VALUE` filters by label. Also
    /// works on plain tubes.
    SearchMessages(TubeName, SearchQuery, ()) -> SearchResults {
        get "/v1/queues/{queue}/search", Read on Queue at QueueOwner as Search;
        search_messages(tag = "messages", params(QueuePath, SearchParams, MessageParams, BodyFormat))
        200 (body = SearchResults)
    }

    /// Show what happened to a message
    ///
    /// Covers all queues and plain tubes that the token may read. A message that existed but is not
    /// kept has the status `gap`; `message_not_found` means that no message has had this ID.
    ShowTimeline(String, BodyFormat, ()) -> Timeline {
        get "/v1/messages/{id}", Read on AnyQueue at MessageOwner as Lookup;
        show_timeline(tag = "messages", params(MessagePath, BodyFormat))
        200 (body = Timeline)
    }

    /// Send a finished message again
    ///
    /// Sends a new message with the body, key, labels and priority recorded in the queue's history.
    /// It adds the label `resent_from` with the original's ID, unless that would exceed the limits
    /// on labels. A Laravel job whose `retryUntil` has passed is refused with `not_kept`.
    ResendMessage((TubeName, String), (), ()) -> SentMessages {
        post "/v1/queues/{queue}/messages/{id}/resend", Admin on Queue at QueueOwner as Command;
        resend_message(tag = "messages", params(QueuePath, MessagePath, IdempotencyKey))
        200 (body = SentMessages)
    }

    /// Send several finished messages again
    ///
    /// Sends a copy of each message, as the request for a single message does. After a full key has
    /// refused a copy, its later messages get the same error. After any other refusal by the queue,
    /// all messages that were not yet tried do. With the idempotency key `KEY`, each message has
    /// the key `KEY-ID`, such as `KEY-msg_7`.
    ResendMessages(TubeName, (), Resend) -> ResentMessages {
        post "/v1/queues/{queue}/resend", Admin on Queue at QueueOwner as BulkChange;
        resend_messages(tag = "messages", params(QueuePath, IdempotencyKey), request_body = Resend)
        200 (body = ResentMessages)
    }

    /// Send all matching finished messages again
    ///
    /// Sends one copy of each selected message that has none yet, also if several callers ask at
    /// once. One request handles up to 2,000 messages, oldest first, and is safe to repeat. It
    /// skips the messages of full keys.
    ResendMatches(TubeName, ResendQuery, FailedJobSelection) -> FailedJobProgress {
        post "/v1/queues/{queue}/finished/resend", Admin on Queue at QueueOwner as BulkChange;
        resend_matches(tag = "messages", params(QueuePath, ResendQuery), request_body = FailedJobSelection)
        200 (body = FailedJobProgress)
    }

    /// Send an edited copy of a message
    ///
    /// The original may be in any state, in a plain tube, or in the queue's history, and may have
    /// up to 1 MiB. The copy has its exact body, key, labels, priority, TTR and SQS attributes,
    /// apart from the edit. It is never deduplicated. The copy of a dead letter goes to its source
    /// queue, which needs the `produce` permission. A live original stays unchanged, and a finished
    /// one counts as resent. A copy into a plain tube refuses an idempotency key.
    CopyMessage((TubeName, String), (), MessageEdit) -> CopiedMessage {
        post "/v1/queues/{queue}/messages/{id}/copy", Admin on Queue at QueueOwner as Command, is_large;
        copy_message(tag = "messages", params(QueuePath, MessagePath, IdempotencyKey), request_body = Option<MessageEdit>)
        200 (body = CopiedMessage)
    }

    /// Retry failed jobs
    ///
    /// Sends one copy of each selected job, unless a later job of the queue has the same framework
    /// ID. One request handles up to 2,000 jobs, oldest first, and is safe to repeat. It skips the
    /// jobs of full keys, and fails with `queue_full` if the whole selection is one page of those.
    RetryFailedJobs(TubeName, (), FailedJobSelection) -> FailedJobProgress {
        post "/v1/queues/{queue}/failed-jobs/retry", Admin on Queue at QueueOwner as BulkChange;
        retry_failed_jobs(tag = "messages", params(QueuePath), request_body = FailedJobSelection)
        200 (body = FailedJobProgress)
    }

    /// Dismiss failed jobs
    ///
    /// Dismissed jobs stay in history, but are no longer counted or retried.
    DismissFailedJobs(TubeName, (), FailedJobSelection) -> FailedJobProgress {
        post "/v1/queues/{queue}/failed-jobs/dismiss", Admin on Queue at QueueOwner as BulkChange;
        dismiss_failed_jobs(tag = "messages", params(QueuePath), request_body = FailedJobSelection)
        200 (body = FailedJobProgress)
    }

    /// Count unresolved failed jobs by cause
    ListFailureCauses(TubeName, (), ()) -> Causes {
        get "/v1/queues/{queue}/failed-jobs/causes", Read on Queue at QueueOwner as Scan;
        list_failure_causes(tag = "messages", params(QueuePath))
        200 (body = Causes)
    }

    /// Report that a failed job's work is done
    ///
    /// Marks the failed job as superseded. Use this if a framework has retried the job outside this
    /// queue.
    SupersedeFailedJob((TubeName, String), (), ()) -> () {
        post "/v1/queues/{queue}/messages/{id}/supersede", Consume on Queue at QueueOwner as Command;
        supersede_failed_job(tag = "messages", params(QueuePath, MessagePath))
        204 (description = "The queue has no unresolved failed job with this ID anymore")
    }

    /// List the dead letters of a queue
    ///
    /// Includes its buried messages and its messages in the dead-letter queue.
    ListDeadLetters(TubeName, DeadLetterQuery, ()) -> Messages {
        get "/v1/queues/{queue}/dead-letters", Read on Queue at QueueOwner as Scan;
        list_dead_letters(tag = "messages", params(QueuePath, MessageParams, MessagePage, BodyFormat))
        200 (body = Messages)
    }

    /// Count messages by cause
    ///
    /// Groups the dead letters of a queue, or its messages in another state, by their last error.
    ListCauses(TubeName, CauseQuery, ()) -> Causes {
        get "/v1/queues/{queue}/causes", Read on Queue at QueueOwner as Scan;
        list_causes(tag = "messages", params(QueuePath, CauseQuery))
        200 (body = Causes)
    }

    /// Count jobs by name
    ///
    /// Examines up to 10,000 jobs in each state, and the latest 50,000 records of history. Also
    /// works on plain tubes.
    ListNames(TubeName, (), ()) -> JobNames {
        get "/v1/queues/{queue}/names", Read on Queue at QueueOwner as Scan;
        list_names(tag = "numbers", params(QueuePath))
        200 (body = JobNames)
    }

    /// Select messages
    ///
    /// Counts messages for a later action without changing them. An empty filter requires
    /// `"all": true`. Also works on plain tubes.
    SelectMessages(TubeName, (), NewSelection) -> Selection {
        post "/v1/queues/{queue}/selections", Admin on Queue at QueueOwner as Scan;
        select_messages(tag = "messages", params(QueuePath), request_body = NewSelection)
        200 (body = Selection)
    }

    /// Delete, retry, redrive, move or release messages
    ///
    /// One request changes up to 10,000 messages atomically and reports how many are `left`. A
    /// larger selection proceeds by 1,000 per request. If the messages do not all fit into their
    /// target queue, none is moved. Messages that arrived, were buried or left the selected state
    /// after the selection are skipped, so a request with a selection is safe to retry. Also works
    /// on plain tubes.
    ActOnMessages(TubeName, (), Action) -> Progress {
        post "/v1/queues/{queue}/actions", Admin on Queue at QueueOwner as BulkChange;
        act_on_messages(tag = "messages", params(QueuePath), request_body = Action)
        200 (body = Progress)
    }

    /// Show the statistics of a queue
    ///
    /// A plain tube has no counters. To get them without changing its behavior, convert it with
    /// `max_retries: null` and `retry_delay_s: 0`.
    ShowStats(TubeName, (), ()) -> Stats {
        get "/v1/queues/{queue}/stats", Read on Queue at QueueOwner as Lookup;
        show_stats(tag = "numbers", params(QueuePath))
        200 (body = Stats)
    }

    /// Show the statistics of a queue over time
    ///
    /// A plain tube has only `sent`, `done`, `ready` and `oldest_age_s`. Each node samples them and
    /// keeps them in memory, so they begin at its start.
    ShowHistory(TubeName, SeriesQuery, ()) -> Series {
        get "/v1/queues/{queue}/observability", Read on Queue at QueueOwner as Scan;
        show_history(tag = "numbers", params(QueuePath, SeriesQuery))
        200 (body = Series)
    }

    /// List the message keys of a queue
    ListKeys(TubeName, KeyQuery, ()) -> Keys {
        get "/v1/queues/{queue}/keys", Read on Queue at QueueOwner as Scan;
        list_keys(tag = "numbers", params(QueuePath, KeyQuery))
        200 (body = Keys)
    }

    /// List messages in flight
    ///
    /// Covers all queues and plain tubes that the token may read.
    ListInFlight((), InFlightQuery, ()) -> InFlight {
        get "/v1/in-flight", Read on AnyQueue at AllGroups as Scan;
        list_in_flight(tag = "messages", params(InFlightQuery))
        200 (body = InFlight)
    }

    /// List workers
    ///
    /// Covers the workers that hold or await messages from the queues and plain tubes that the
    /// token may read.
    ListWorkers((), WorkerQuery, ()) -> Workers {
        get "/v1/workers", Read on AnyQueue at AllGroups as Scan;
        list_workers(tag = "messages", params(WorkerQuery))
        200 (body = Workers)
    }

    /// List schedules
    ListSchedules((), ScheduleQuery, ()) -> Schedules {
        get "/v1/schedules", Read on AllQueues at AllGroups as Scan;
        list_schedules(tag = "schedules", params(ScheduleQuery))
        200 (body = Schedules)
    }

    /// Count the schedules that send to a queue
    CountSchedules(TubeName, (), ()) -> QueueSchedules {
        get "/v1/queues/{queue}/schedules", Read on Queue at QueueOwner as Scan;
        count_schedules(tag = "schedules", params(QueuePath))
        200 (body = QueueSchedules)
    }

    /// Show a schedule
    ShowSchedule(ScheduleName, (), ()) -> Schedule {
        get "/v1/schedules/{schedule}", Read on AllQueues at ScheduleOwner as Scan;
        show_schedule(tag = "schedules", params(SchedulePath))
        200 (body = Schedule, headers(("ETag" = String, description = "The version of the schedule")))
    }

    /// Create or replace a schedule
    ///
    /// A new schedule with a URL gets `not_empty` while the queue `schedule/NAME` has runs of an
    /// earlier one. With `If-None-Match: *` the schedule must not exist; with `If-Match` it must
    /// have that version.
    PutSchedule(ScheduleName, DryRun, NewSchedule) -> Schedule {
        put "/v1/schedules/{schedule}", Admin on AllQueues at ScheduleOwner as Command, is_conditional;
        put_schedule(tag = "schedules", params(SchedulePath, IdempotencyKey, DryRun), request_body = NewSchedule)
        200 (body = Schedule, headers(("ETag" = String, description = "The version of the schedule")))
    }

    /// Delete a schedule
    ///
    /// Messages that it has already sent are kept. If it has a URL, they are still delivered,
    /// unless you also delete the queue `schedule/NAME`.
    DeleteSchedule(ScheduleName, (), ()) -> () {
        delete "/v1/schedules/{schedule}", Admin on AllQueues at ScheduleOwner as Command, is_conditional;
        delete_schedule(tag = "schedules", params(SchedulePath))
        204 (description = "The schedule is deleted")
    }

    /// Pause a schedule
    PauseSchedule(ScheduleName, (), ()) -> Schedule {
        post "/v1/schedules/{schedule}/pause", Admin on AllQueues at ScheduleOwner as Command, is_conditional;
        pause_schedule(tag = "schedules", params(SchedulePath))
        200 (body = Schedule, headers(("ETag" = String, description = "The version of the schedule")))
    }

    /// Resume a schedule
    ///
    /// Runs that were due during the pause are skipped.
    ResumeSchedule(ScheduleName, (), ()) -> Schedule {
        post "/v1/schedules/{schedule}/resume", Admin on AllQueues at ScheduleOwner as Command, is_conditional;
        resume_schedule(tag = "schedules", params(SchedulePath))
        200 (body = Schedule, headers(("ETag" = String, description = "The version of the schedule")))
    }

    /// Run a schedule now
    ///
    /// Its regular run times do not change.
    RunSchedule(ScheduleName, (), ()) -> Run {
        post "/v1/schedules/{schedule}/run", Admin on AllQueues at ScheduleOwner as Command, is_conditional;
        run_schedule(tag = "schedules", params(SchedulePath, IdempotencyKey))
        200 (body = Run)
    }

    /// Show whether webhooks and schedules are active
    ShowOutgoing((), (), ()) -> Outgoing {
        get "/v1/outgoing", Read on AllQueues at AllGroups as Scan;
        show_outgoing(tag = "cluster")
        200 (body = Outgoing)
    }

    /// Pause all webhooks and schedules
    PauseOutgoing((), (), ()) -> Outgoing {
        post "/v1/outgoing/pause", Admin on AllQueues at AllGroups as Command;
        pause_outgoing(tag = "cluster")
        200 (body = Outgoing)
    }

    /// Resume all webhooks and schedules
    ///
    /// A cluster that was restored from a backup sends nothing until this request.
    ResumeOutgoing((), (), ()) -> Outgoing {
        post "/v1/outgoing/resume", Admin on AllQueues at AllGroups as Command;
        resume_outgoing(tag = "cluster")
        200 (body = Outgoing)
    }

    /// List tokens
    ListTokens((), (), ()) -> Tokens {
        get "/v1/tokens", Admin on AllQueues at TokenGroup as Scan;
        list_tokens(tag = "tokens")
        200 (body = Tokens)
    }

    /// Create a token
    CreateToken((), (), NewToken) -> MadeToken {
        post "/v1/tokens", Admin on AllQueues at TokenGroup as Command;
        make_token(tag = "tokens", request_body = NewToken)
        200 (body = MadeToken)
    }

    /// Delete a token
    DeleteToken(String, (), ()) -> () {
        delete "/v1/tokens/{id}", Admin on AllQueues at TokenGroup as Command;
        delete_token(tag = "tokens", params(TokenPath))
        204 (description = "The token is revoked")
    }

    /// Show usage
    ///
    /// Each started 64 KiB of a message that is sent, delivered or settled is one operation. Only
    /// queues that the token may read are counted.
    ShowUsage((), UsageQuery, ()) -> Usage {
        get "/v1/usage", Read on AnyQueue at AllGroups as Scan;
        show_usage(tag = "numbers", params(UsageQuery))
        200 (body = Usage)
    }

    /// Show the nodes
    ShowCluster((), (), ()) -> Cluster {
        get "/v1/cluster", Read on AllQueues at AllGroups as Scan;
        show_cluster(tag = "cluster")
        200 (body = Cluster)
    }

    /// Receive batches over a WebSocket
    ///
    /// The worker sends `{"queue": "emails", "max_batch_size": 10, "max_batch_wait_ms":
    /// 500}` and receives `{"batch": 1, "queue": "emails", "messages":
    /// [...]}`. It replies `{"batch": 1}` to acknowledge all messages, or
    /// `{"batch": 1, "retry": ["41.1"]}` to fail some. With `"error"`, all messages that are not
    /// listed in `"ack"` fail. `"encoding": "base64"` in the subscription returns exact bodies.
    /// After `queue_not_found`, the node closes the connection with code 1001 once that queue
    /// exists or belongs to another shard, unless the worker has subscribed to it again.
    Work((), (), ()) -> () {
        get "/v1/work", Consume on AnyQueue at AllGroups as Scan;
        work(tag = "messages", params(WorkerName))
        101 (description = "The WebSocket is open")
    }
}

/// Whether a request reads little or much. Each kind has its own limits, so that a lookup never
/// waits behind scans.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// Reads at most one message or one queue.
    Lookup,
    /// Reads many messages, queues or history records.
    Scan,
}

impl ReadKind {
    /// Classifies a request by the [`Workload`] of its route.
    pub fn of(route: &Route, request: &RawRequest) -> Self {
        let has_id =
            || SearchQuery::decode(request.query()).is_ok_and(|query| query.ids.len() == 1);
        match route.workload {
            Workload::Command | Workload::Lookup => Self::Lookup,
            Workload::Search if has_id() => Self::Lookup,
            Workload::Search | Workload::Scan | Workload::BulkChange => Self::Scan,
        }
    }
}

/// The OpenAPI document.
pub fn openapi() -> serde_json::Value {
    complete_document(
        serde_json::json!(Document::openapi()),
        ROUTES.iter().map(|(_, route)| route),
    )
}

/// Finds the route of a request, and its path parameters. `HEAD` matches the `GET` route.
pub fn find(request: &RawRequest) -> Option<(OperationId, &'static Route, Params<'_>)> {
    type Methods = Vec<&'static (OperationId, Route)>;
    static ROUTER: LazyLock<matchit::Router<Methods>> = LazyLock::new(|| {
        let mut paths = BTreeMap::<_, Methods>::new();
        for entry in ROUTES {
            paths.entry(entry.1.path).or_default().push(entry);
        }
        let mut router = matchit::Router::new();
        for (path, methods) in paths {
            router
                .insert(path, methods)
                .expect("the paths of the table do not conflict");
        }
        router
    });
    let method = if request.method == Method::HEAD {
        &Method::GET
    } else {
        &request.method
    };
    let found = ROUTER.at(request.path()).ok()?;
    let (id, route) = found
        .value
        .iter()
        .find(|(_, route)| route.method == method)?;
    Some((*id, route, Params(found.params)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_is_a_lookup_only_if_it_has_an_id() {
        for (target, kind) in [
            ("q/search?limit=1&id=7", ReadKind::Lookup),
            ("q/search?%69d=7", ReadKind::Lookup),
            ("q/search?text=page?id=7", ReadKind::Scan),
            ("q/search", ReadKind::Scan),
        ] {
            let request = RawRequest::get(format!("/v1/queues/{target}"));
            assert_eq!(
                ReadKind::of(&SearchMessages::ROUTE, &request),
                kind,
                "{target}"
            );
        }
    }

    #[test]
    fn no_get_route_is_classified_as_a_change() {
        for (id, route) in ROUTES {
            let is_change = matches!(route.workload, Workload::Command | Workload::BulkChange);
            assert!(!(is_change && route.method.is_safe()), "{id:?}");
        }
    }
}
