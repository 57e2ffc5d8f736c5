//! The current settings of a schedule that a change must repeat, because a PUT would reset them.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::value::RawValue;
use trellis_api::schedules::Schedule;

/// Returns the body as it was stored, which the field `body` of a response may not be.
pub(crate) fn exact_body(schedule: &Schedule) -> serde_json::Result<Box<RawValue>> {
    match &schedule.body_base64 {
        Some(encoded) => {
            let bytes = STANDARD.decode(encoded).map_err(serde::de::Error::custom)?;
            serde_json::from_slice(&bytes)
        }
        None => Ok(schedule.body.clone()),
    }
}

/// Returns the schedule's time zone if it applies to `new_cron`. Only cron schedules have a time
/// zone, which the expression may specify itself.
pub(crate) fn kept_zone(schedule: &Schedule, new_cron: Option<&str>) -> Option<String> {
    match new_cron {
        Some(cron) if !cron.contains("TZ=") => schedule.zone.clone(),
        _ => None,
    }
}
