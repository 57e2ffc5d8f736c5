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
    patterns::{Scope, print_each},
};
use crate::{
    args::CommonArgs,
    client::{Client, ClientError, Response},
    exit::Failure,
    output::{message_count, notice, one_line, table::align_columns},
};

pub(super) fn list(pattern: &str, state: State, common: &CommonArgs) -> Result<(), Failure> {
    let client = common.connect()?;
    let read = |queue: &TubeName| match state.live() {
        Some(state) => count_messages(&client, queue, state),
        None => client.call(&ListFailureCauses::request(queue.clone(), ())),
    };
    let scope = match state {
        State::Failed => Scope::FailedJobs,
        _ => Scope::All,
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
    let count = |state| {
        let query = CauseQuery { state: Some(state) };
        client.call(&ListCauses::request(queue.clone(), ()).with_query(query))
    };
    let mut response = count(state)?;
    // The dead letters that a queue holds for other queues are ready in it.
    if state == MessageState::Dead
        && let Some(held) = client
            .queue(queue.as_str())?
            .filter(|found| found.ready_dead_letters > 0)
    {
        if held.dead == 0 && held.ready == held.ready_dead_letters {
            response = count(MessageState::Ready)?;
        } else {
            notice(&format!(
                "{queue} also holds {} that died in other queues: see --state ready",
                message_count(held.ready_dead_letters)
            ));
        }
    }
    Ok(response)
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
