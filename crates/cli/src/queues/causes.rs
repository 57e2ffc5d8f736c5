//! The command `trellis queues causes`.

use std::iter::once;

use trellis_api::{
    Operation as _,
    causes::{CauseQuery, Causes},
    messages::MessageState,
    routes::{ListCauses, ListFailureCauses},
};
use trellis_types::TubeName;

use super::{
    args::State,
    hints::mention_failed_jobs,
    patterns::{Holders, Scope, print_each},
};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError, Response},
    exit::Failure,
    output::{message_count, one_line, table::align_columns},
};

pub(super) fn list(pattern: &str, state: State, common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    let holders = match state {
        State::Dead => Holders::read(&client, pattern)?,
        _ => Holders::default(),
    };
    let read = |queue: &TubeName| match state.live() {
        Some(state) if queue.as_str() != pattern => {
            let except_sources = holders.except_sources(queue.as_str());
            let query = CauseQuery {
                state: Some(state),
                held: except_sources.is_some(),
                except_sources,
            };
            client.call(&ListCauses::request(queue.clone(), ()).with_query(query))
        }
        Some(state) => count_messages(&client, queue, state),
        None => client.call(&ListFailureCauses::request(queue.clone(), ())),
    };
    let scope = match state {
        State::Failed => Scope::FailedJobs,
        State::Dead => Scope::DeadLetters,
        State::Delayed => Scope::Delayed,
        State::InFlight => Scope::InFlight,
        _ => Scope::Live,
    };
    let nothing = format!("{pattern} has no messages in this state");
    print_each(
        &client,
        pattern,
        scope,
        common,
        read,
        |_, found| format_causes(found),
        &nothing,
    )?;
    if state == State::Dead {
        mention_failed_jobs(&client, pattern, "causes", " --state failed");
    }
    Ok(())
}

fn count_messages(
    client: &Client,
    queue: &TubeName,
    state: MessageState,
) -> Result<Response<Causes>, ClientError> {
    let mut query = CauseQuery {
        state: Some(state),
        ..CauseQuery::default()
    };
    if state == MessageState::Dead
        && let Some(found) = client.queue(queue.as_str())?
    {
        query.held = found.held_dead_letters > 0;
    }
    client.call(&ListCauses::request(queue.clone(), ()).with_query(query))
}

fn format_causes(found: Causes) -> Option<String> {
    if found.causes.is_empty() && !found.at_least {
        return None;
    }
    let header = ["count", "example", "last seen", "cause"].map(str::to_owned);
    let rows = found.causes.into_iter().flat_map(|cause| {
        let row = [
            cause.count.to_string(),
            cause.example_id,
            cause.last_seen_at.unwrap_or_else(|| "-".to_owned()),
            one_line(&cause.cause),
        ];
        let name_row = |(name, count): (String, u64)| {
            [
                String::new(),
                String::new(),
                String::new(),
                format!("  {count} of {}", one_line(&name)),
            ]
        };
        once(row).chain(cause.names.into_iter().map(name_row))
    });
    let mut text = align_columns(&once(header).chain(rows).collect::<Vec<_>>());
    if found.other > 0 {
        text += &format!("{} with other causes\n", message_count(found.other));
    }
    if found.at_least {
        text += "the counts are lower bounds, because counting stopped at its limit\n";
    }
    Some(text)
}
