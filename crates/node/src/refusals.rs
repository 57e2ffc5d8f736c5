//! Logs and counts the commands that were refused for lack of a permission. The beanstalkd protocol
//! cannot tell the client the reason, so the operator needs another way to find it.

use std::{sync::LazyLock, time::Duration};

use trellis_api::tokens::Access;
use trellis_queue::Feature;
use trellis_tls::RateLimitedLog;

use crate::{metrics::NodeMetrics, rights::ClientRights, tube_shares::ShareExhausted};

/// The delay before refusing a command that clients retry at once, such as a reserve.
pub(crate) const REFUSAL_DELAY: Duration = Duration::from_secs(1);

static LOG: LazyLock<RateLimitedLog> =
    LazyLock::new(|| RateLimitedLog::for_commands("refusing beanstalkd commands"));

/// Logs and counts a command that needed `access` on `tube`.
pub(crate) fn report(
    metrics: &NodeMetrics,
    client: &ClientRights,
    access: Access,
    tube: &str,
    has_level: bool,
) {
    let permission = access.name();
    // The tube is not a label, because a client could create any number of series.
    let labels = [
        ("client", client.name.clone()),
        ("permission", permission.to_owned()),
    ];
    metrics.refused_commands.get_or_create(&labels).inc();
    if has_level {
        LOG.record(&format_args!(
            "{client} lacks the permission {permission}:{tube}"
        ));
    } else {
        let level = Feature::ClientRights.level();
        LOG.record(&format_args!("{client} has no rights, because listen_auth needs feature level {level}: finish this shard's upgrade"));
    }
}

pub(crate) fn report_share(client: &ClientRights, error: ShareExhausted) {
    LOG.record(&format_args!("{client} cannot create a tube: {error}"));
}

pub(crate) fn report_ended_session(client: &ClientRights) {
    LOG.record(&format_args!(
        "another shard ended the session of {client} without a reply; if its release lacks listen_auth, upgrade it"
    ));
}
