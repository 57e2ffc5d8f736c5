//! Logs and counts the commands that were refused for lack of a permission. The beanstalkd protocol
//! cannot tell the client the reason, so the operator needs another way to find it.

use std::{sync::LazyLock, time::Duration};

use trellis_api::tokens::Access;
use trellis_limits::ClientLog;
use trellis_types::TubeName;

use crate::{metrics::NodeMetrics, rights::ClientRights, tube_shares::ShareExhausted};

/// The delay before refusing a command that clients retry at once, such as a reserve.
pub(crate) const REFUSAL_DELAY: Duration = Duration::from_secs(1);

static LOG: LazyLock<ClientLog> =
    LazyLock::new(|| ClientLog::for_commands("refusing beanstalkd commands"));

/// Logs and counts a command that needed `access` on `tube`.
pub(crate) fn report(metrics: &NodeMetrics, client: &ClientRights, access: Access, tube: &str) {
    let permission = access.name();
    count(metrics, client, permission);
    LOG.record_for(
        &client.name,
        &format_args!("{client} lacks the permission {permission}:{tube}"),
    );
}

/// Logs and counts a watched tube from which the client may not reserve. No reply tells the client.
pub(crate) fn report_skipped(metrics: &NodeMetrics, client: &ClientRights, tube: &TubeName) {
    count(metrics, client, Access::Consume.name());
    LOG.record_for(
        &client.name,
        &format_args!("{client} lacks the permission consume:{tube} for a watched tube"),
    );
}

fn count(metrics: &NodeMetrics, client: &ClientRights, permission: &str) {
    // The tube is not a label, because a client could create any number of series.
    let labels = [
        ("client", client.name.clone()),
        ("permission", permission.to_owned()),
    ];
    metrics.refused_commands.get_or_create(&labels).inc();
}

pub(crate) fn report_share(client: &ClientRights, error: ShareExhausted) {
    LOG.record_for(
        &client.name,
        &format_args!("{client} cannot create a tube: {error}"),
    );
}
