//! Finds the managed queues of the source from which a live import could lose something.
//!
//! To a queue, the import is a worker. If its connection breaks or it exceeds the processing
//! timeout, each message that it holds has failed an attempt. The beanstalkd port shows neither
//! settings nor whether a tube is a queue, so the settings come from the source's HTTP API.

use std::collections::BTreeMap;

use trellis_api::{
    Operation as _,
    messages::MessageState,
    routes::ListMessages,
    search::MessageQuery,
    settings::{Exhausted, Settings},
};
use trellis_cli::client::{Client, ClientError, Credentials};
use trellis_types::TubeName;

use crate::{
    client::BeanstalkClient, endpoint::Endpoint, server_error::ServerError, sink::api,
    source::server::SourceTube,
};

/// The most queues that one warning names.
const NAMED_QUEUES_MAX: usize = 10;

const SAFE_ROUTE: &str = "the safe route is through a backup: stop the producers and workers, run `trellis backup \
                          save`, and then `trellis export` or `trellis import --backup`";

/// What can happen to the messages of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    Dropped,
    DeadLettered,
    Buried,
    Expired,
    /// They have attributes that the beanstalkd protocol cannot carry.
    Stripped,
}

/// The warnings for a live import.
#[derive(Default)]
pub(super) struct Risks {
    /// What the import loses, or can lose if it is interrupted. The last entry names the safe
    /// route.
    pub(super) losses: Vec<String>,
    /// The effects of an interruption that lose nothing.
    pub(super) harmless: Vec<String>,
}

impl Risk {
    fn of(settings: &Settings) -> Vec<Self> {
        // Every field is listed, so that a new setting does not compile until it is classified.
        let Settings {
            max_retries,
            dead_letter_queue,
            exhausted,
            retention_s,
            per_key,
            from_body,
            // These only delay or block a delivery. A timeout is a failed attempt, which matters
            // only with a retry limit.
            retry_delay_s: _,
            retry_delay_max_s: _,
            processing_timeout_s: _,
            concurrency: _,
            rate: _,
            // These concern new messages. Deduplication never removes a message that returns.
            max_messages: _,
            max_bytes: _,
            ops_per_day: _,
            closed: _,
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
        // Even the messages that arrive during the import will have keys.
        if per_key.ordered || from_body.is_some() {
            risks.push(Self::Stripped);
        }
        risks
    }

    fn is_loss(self) -> bool {
        match self {
            Self::Dropped | Self::Expired | Self::Stripped => true,
            Self::DeadLettered | Self::Buried => false,
        }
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
            Self::Stripped => {
                return format!(
                    "{names}: messages lose their keys, per-key order, labels, SQS attributes and errors"
                );
            }
        };
        format!("{names}: if the import is interrupted, {effect}")
    }
}

/// Returns the risks of a live import of `tubes`. There are none if they are known to be plain.
pub(super) fn find(
    from: &Endpoint<'_>,
    credentials: &Credentials,
    tubes: &[SourceTube],
) -> Result<Risks, ServerError> {
    // The search for the API creates a temporary tube, which ends with this connection.
    let mut client = from.connect_with(BeanstalkClient::connect)?;
    if tubes.is_empty() || !client.is_trellis()? {
        return Ok(Risks::default());
    }
    let mut queues = BTreeMap::new();
    let is_known = match api::find_for(&mut client, None, credentials) {
        Ok(api) => collect_risks(&api, tubes, &mut queues).is_ok(),
        Err(_) => false,
    };
    let mut risks = Risks::default();
    for (risk, names) in &queues {
        let list = if risk.is_loss() {
            &mut risks.losses
        } else {
            &mut risks.harmless
        };
        list.push(risk.describe(names));
    }
    if !is_known {
        risks.losses.push(format!(
            "cannot read the queue settings of {from}; set TRELLIS_API to its HTTP API, with a token that may read \
             all queues. Messages lose their keys and labels. If the import is interrupted, a queue with a retry limit \
             or a retention can drop messages. Plain tubes lose nothing"
        ));
    }
    if !risks.losses.is_empty() {
        risks.losses.push(SAFE_ROUTE.to_owned());
    }
    Ok(risks)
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
        let Some(queue) = api.queue(name)?.filter(|queue| queue.managed) else {
            continue;
        };
        let mut risks: Vec<_> = queue.settings.iter().flat_map(Risk::of).collect();
        if !risks.contains(&Risk::Stripped)
            && (queue.sqs.is_some() || has_message_with_attributes(api, &tube.name)?)
        {
            risks.push(Risk::Stripped);
        }
        for risk in risks {
            queues.entry(risk).or_default().push(name);
        }
    }
    Ok(())
}

/// Whether a message of the queue has a key, labels or an error, or is a dead letter.
fn has_message_with_attributes(api: &Client, queue: &TubeName) -> Result<bool, ClientError> {
    use MessageState::{Dead, Delayed, InFlight, Ready};
    for state in [Dead, InFlight, Delayed, Ready] {
        let mut query = MessageQuery {
            state: Some(state),
            ..MessageQuery::default()
        };
        loop {
            let request = ListMessages::request(queue.clone(), ()).with_query(query.clone());
            let page = api.call(&request)?.parse()?;
            if page.messages.iter().any(|message| {
                message.key.is_some()
                    || !message.labels.is_empty()
                    || !message.error.is_empty()
                    || message.died.is_some()
            }) {
                return Ok(true);
            }
            query.cursor = page.next;
            if query.cursor.is_none() {
                break;
            }
        }
    }
    Ok(false)
}
