//! The parts of a node's messages that another process recognizes, because the response has no
//! field for them. Released CLIs and nodes match these texts, so they must not change.

/// The [reason](crate::assessment::VoterVerdict::reason) of a voter that is draining.
pub const DRAINING: &str = "is draining";

/// [Why](crate::admin::MemberStatus::why_absent) a member is absent although its process responds.
pub const RUNS_WITHOUT_SERVING: &str = "it responds but serves no clients, as after a drain; run `trellis status` on it for the reason";

/// The start of a drain's step while the cluster needs the node.
pub const DRAIN_IS_WAITING: &str = "stopping this node";

/// What a health check reports if it has nothing to judge by.
pub const CHECK_UNKNOWN: &str = "not known yet";

/// The start of the result of a health check that passes, although puts are refused.
pub const CHECK_REFUSED: &str = "refused:";

/// The start of the result of a health check that passes, although commits have stalled.
pub const CHECK_STALLED: &str = "stalled:";

/// The start of the result of a health check during an unresolved divergence, or while a node that
/// cannot write has to keep serving.
pub const CHECK_UNRESOLVED: &str = "unresolved:";

/// The setting that `queue_full` names if only the message's key is full.
pub const KEY_LIMIT: &str = "per_key.max_messages";

/// The path that the HTTP API names for an unknown route, which the admin port never does.
pub const OPENAPI_PATH: &str = "/v1/openapi.json";
