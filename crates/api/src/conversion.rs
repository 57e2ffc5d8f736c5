//! The conversion of a tube to a queue that leaves retries to its workers.

use serde::{Deserialize, Serialize};
use trellis_queue::managed::{ExhaustedAction, Policy};
use trellis_types::Seconds;
use utoipa::{IntoParams, ToSchema};

/// How long a converted tube keeps finished jobs: one day.
pub const HISTORY_DEFAULT_S: u32 = 86_400;
/// Below feature level 9, failed jobs cannot stay until they are resolved. A conversion then keeps
/// them for a week, so that those of a weekend are still there afterwards.
pub const FAILED_HISTORY_FALLBACK_S: u32 = 7 * 86_400;

/// Returns the policy of a converted tube, which `trellis tubes convert` also sets by default.
/// `keeps_failed_jobs` is whether the cluster keeps failed jobs without a period.
pub fn default_policy(keeps_failed_jobs: bool) -> Policy {
    Policy {
        max_retries: None,
        retry_delay: Seconds(0),
        exhausted: Some(ExhaustedAction::Bury),
        history: Some(Seconds(HISTORY_DEFAULT_S)),
        failed_history: (!keeps_failed_jobs).then_some(Seconds(FAILED_HISTORY_FALLBACK_S)),
        ..Policy::default()
    }
}

/// The parameters of a conversion.
#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ConversionQuery {
    /// Respond as the conversion would, without converting the tube.
    #[serde(default)]
    #[param(required = false)]
    pub dry_run: bool,
}

/// The result of a conversion.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Conversion {
    /// False if it already was a queue, in which case nothing has changed.
    pub converted: bool,
    /// Present if the existing queue drops jobs at its retry limit, or has no history and so keeps
    /// no failed jobs. The text names the command that corrects the settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objection: Option<String>,
}
