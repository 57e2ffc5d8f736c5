//! What a node may send by itself.

use trellis_push::{PushSettings, Timing, UrlPolicy};

use super::{checks::quoted, protection::allow_list};
use crate::config::{Config, Mistake};

pub(super) fn check(config: &Config, memory_bytes: u64) -> Result<PushSettings, Mistake> {
    let zone = config.schedule_zone.trim();
    Timing::cron("@daily", zone).map_err(|_| {
        let allowed = "a time zone such as Europe/Berlin or UTC";
        Mistake::new("schedule_zone", quoted(zone), allowed)
    })?;
    Ok(PushSettings {
        guard: UrlPolicy::new(allow_list("push_allow", &config.push_allow)?),
        zone: zone.to_owned(),
        memory_bytes,
    })
}
