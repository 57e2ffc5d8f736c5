//! Finds the managed queues of the source whose messages an interrupted import could lose.
//!
//! To a queue, the import is a worker. If its connection breaks or it exceeds the processing
//! timeout, each message that it holds has failed an attempt. The beanstalkd port shows neither
//! settings nor whether a tube is a queue, so the settings come from the source's HTTP API.

use std::collections::BTreeMap;

use trellis_api::settings::{Exhausted, Settings};
use trellis_cli::client::{Client, ClientError, Credentials};
use trellis_queue::Feature;

use crate::{
    client::BeanstalkClient, endpoint::Endpoint, server_error::ServerError, sink::api,
    source::server::SourceTube,
};

/// The most queues that one warning names.
const NAMED_QUEUES_MAX: usize = 10;

const SAFE_ROUTE: &str = "the safe route is through a backup: stop the producers and workers, run `trellis backup \
                          save`, and then `trellis export` or `trellis import --backup`";

/// What a queue can do to a message that an interrupted import leaves behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    Dropped,
    DeadLettered,
    Buried,
    Expired,
}

impl Risk {
    fn of(settings: &Settings) -> Vec<Self> {
        // Every field is listed, so that a new setting does not compile until it is classified.
        let Settings {
            max_retries,
            dead_letter_queue,
            exhausted,
            retention_s,
            // These only delay or block a delivery. A timeout is a failed attempt, which matters
            // only with a retry limit.
            retry_delay_s: _,
            retry_delay_max_s: _,
            processing_timeout_s: _,
            concurrency: _,
            rate: _,
            per_key: _,
            // These concern new messages. Deduplication never removes a message that returns.
            max_messages: _,
            max_bytes: _,
            ops_per_day: _,
            closed: _,
            from_body: _,
            // These concern finished messages.
            history_s: _,
            history_bytes: _,
            failed_history_s: _,
        } = settings;
        let mut risks = Vec::new();
        if max_retries.is_some() {
            risks.push(match (dead_letter_queue, exhausted) {
                (Some(_), _) => Self::DeadLettered,
                (None, Exhausted::Bury) => Self::Buried,
                (None, Exhausted::Drop) => Self::Dropped,
            });
        }
        if retention_s.is_some() {
            risks.push(Self::Expired);
        }
        risks
    }

    fn describe(self, queues: &[&str]) -> String {
        let mut names = queues[..queues.len().min(NAMED_QUEUES_MAX)].join(", ");
        if queues.len() > NAMED_QUEUES_MAX {
            names += &format!(" and {} more", queues.len() - NAMED_QUEUES_MAX);
        }
        let effect = match self {
            Self::Dropped => "messages at the retry limit are dropped",
            Self::DeadLettered => "messages at the retry limit move to the dead-letter queue",
            Self::Buried => "messages at the retry limit are buried",
            Self::Expired => "messages that stay behind are dropped when their retention ends",
        };
        format!("{names}: if the import is interrupted, {effect}")
    }
}

/// Returns the warnings for a live import of `tubes`, of which the last names the safe route. There
/// are none if the tubes are known to keep their jobs.
pub(super) fn warnings(
    from: &Endpoint<'_>,
    credentials: &Credentials,
    tubes: &[SourceTube],
) -> Result<Vec<String>, ServerError> {
    // The search for the API creates a temporary tube, which ends with this connection.
    let mut client = from.connect_with(BeanstalkClient::connect)?;
    if tubes.is_empty()
        || !client.is_trellis()?
        || client.stat("trellis-feature-level")? < u64::from(Feature::ManagedQueues.level())
    {
        return Ok(Vec::new());
    }
    let mut queues = BTreeMap::new();
    let is_known = match api::find_for(&mut client, None, credentials) {
        Ok(api) => collect_risks(&api, tubes, &mut queues).is_ok(),
        Err(_) => false,
    };
    let mut warnings: Vec<String> = (queues.iter())
        .map(|(risk, names)| risk.describe(names))
        .collect();
    if !is_known {
        warnings.push(format!(
            "cannot read the queue settings of {from}; set TRELLIS_API to its HTTP API, with a token that may read \
             all queues. If the import is interrupted, a queue with a retry limit or a retention can drop messages. \
             Plain tubes lose nothing"
        ));
    }
    if !warnings.is_empty() {
        warnings.push(SAFE_ROUTE.to_owned());
    }
    Ok(warnings)
}

/// Adds the name of each queue to its risks. It stops at the first error, because every further
/// request could wait for a timeout.
fn collect_risks<'a>(
    api: &Client,
    tubes: &'a [SourceTube],
    queues: &mut BTreeMap<Risk, Vec<&'a str>>,
) -> Result<(), ClientError> {
    for tube in tubes {
        let name = tube.name.as_str();
        let settings = api.queue(name)?.and_then(|queue| queue.settings);
        for risk in settings.iter().flat_map(Risk::of) {
            queues.entry(risk).or_default().push(name);
        }
    }
    Ok(())
}
