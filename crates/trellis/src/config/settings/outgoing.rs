//! Validates the settings of webhooks and schedules.

use trellis_push::{PushSettings, Timing, UrlPolicy, ZoneRules};

use super::{checks::quoted, security::allow_list};
use crate::{
    config::{Config, ConfigError},
    memory::Sizes,
};

pub(super) fn check(config: &Config, memory_bytes: u64) -> Result<PushSettings, ConfigError> {
    let zone = config.schedule_zone.trim();
    let zone_rules = ZoneRules::system();
    // Parsing a fixed cron expression is only a way to validate the time zone.
    Timing::cron("@daily", zone, &zone_rules).map_err(|_| {
        let expected = "a time zone such as Europe/Berlin or UTC";
        ConfigError::new("schedule_zone", quoted(zone), expected)
    })?;
    let sizes = Sizes::new(memory_bytes);
    Ok(PushSettings {
        url_policy: UrlPolicy::new(allow_list("push_allow", &config.push_allow)?),
        default_zone: zone.to_owned(),
        zone_rules,
        webhooks_max: sizes.webhooks_max,
        webhook_bytes: sizes.webhook_bytes,
        schedule_updates_max: sizes.schedule_updates_max,
    })
}
