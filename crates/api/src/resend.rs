//! Sending several finished messages again.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::{
    bulk::MessageIdSchema,
    error::{Problem, ProblemBody},
    exit::ExitOutcome,
};

/// The finished messages to send again.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Resend {
    /// Their IDs, in the order in which the copies are sent.
    #[schema(value_type = Vec<MessageIdSchema>, inline, min_items = 1, max_items = 100)]
    pub ids: Vec<String>,
}

/// The parameters of a resend of all matching messages.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ResendQuery {
    /// How the messages have finished: `dropped`, `expired`, `deleted` or `done`.
    #[param(value_type = ExitOutcome, inline, required = true)]
    pub state: Option<ExitOutcome>,
}

/// The results of sending finished messages again.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ResentMessages {
    /// One result per ID, in request order.
    pub messages: Vec<ResentMessage>,
}

/// The result for one message. It has either `id` or `error`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ResentMessage {
    /// The ID of the copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub id: Option<String>,
    /// Why no copy was sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = ProblemBody, required = false)]
    pub error: Option<Problem>,
}
