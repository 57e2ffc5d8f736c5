//! Layer 7: the operations on managed queues, independent of any client protocol.
//!
//! A frontend identifies its client with an [`Authenticator`] and passes each request to
//! [`QueueService`]. The service authorizes the request, chooses the Raft group that is responsible
//! for it, and executes it locally or forwards it to that group (ADR 0014). [`LocalQueues`] gives
//! access to this node's own group, without authorization or routing.

mod audit;
mod audit_policy;
mod audit_text;
mod auth;
mod budget;
mod calendar;
mod context;
mod dispatch;
mod error;
mod failed_jobs;
mod history;
mod idempotency;
mod local;
mod messages;
mod outgoing;
mod overload;
mod peer;
mod pipeline;
mod pool;
mod queues;
mod report_refusals;
mod routing;
mod schedules;
mod stats;
mod visibility;
mod worker;

pub use audit::AuditEntry;
pub use auth::{
    access::{AccessControl, Caller, Endpoints, PermissionError, TokenPolicy},
    authenticator::{Authenticator, VERIFY_INTERVAL},
    client_access::ClientAccess,
    client_list::{ClientOrigin, ListedClient},
    producers::maintain_shares,
    token_file::{AccessFile, GeneratedToken},
    tokens::earliest_token_expiry,
};
pub use budget::{Budget, Capacity, Permit, UNBUDGETED_BYTES};
pub use calendar::Calendar;
pub use error::command_problem;
pub use failed_jobs::review::review_failed_jobs;
pub use idempotency::hash;
pub use local::{LocalQueues, StateView};
pub use messages::{
    bulk::{StepOutcome, act_on_selection, purge_queue},
    confirm::{Confirmation, leases_ended},
    leases::{LeaseGuard, check_consumer, recheck_consumer, settle, settle_receipt_handles},
    pull::{LeasedMessage, PullResult, pull_leases},
    render::read_body,
    selections::Selection,
};
pub use overload::Overload;
pub use peer::serve_forwarded;
pub use pipeline::QueueService;
pub use queues::delete::delete_queue_and_messages;
pub use queues::page::{QueueFilter, QueueOrder, QueuePage, list_page};
pub use queues::scope::TubeScope;
pub use queues::settings::{check_dead_letter_queue, update_queue, wait_for_settings};
pub use queues::share::claim_queue;
pub use queues::status::add_statuses;
pub use queues::totals::RecentTotals;
pub use report_refusals::report_refusals;
pub use routing::fan_out::{GROUP_TIMEOUT, query_other_groups, query_other_lists};
pub use routing::forward::{Forwarding, RequestKind};
pub use routing::placement::{check_owner, check_same_group, is_final_without_routing};
pub use stats::health::QueueHealth;
pub use trellis_api::permissions::{Permission, Permissions};
pub use worker::{
    auth::WorkerAuth,
    batch::pull_until,
    shutdown::{OpenSession, wait_for_sessions},
    transport::{PING_INTERVAL, SEND_TIMEOUT, WorkerEvent, WorkerTransport},
};
