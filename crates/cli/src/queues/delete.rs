//! The command `trellis queues delete`.

use trellis_api::{
    Code, Operation as _,
    queues::Queue,
    routes::{DeleteQueue, SelectMessages, ShowQueue},
};
use trellis_types::TubeName;

use super::{bulk::select_all, overview::backlog, patterns::all_queues};
use crate::{
    args::ApiArgs,
    client::{Client, ClientError, queue_name},
    confirm::{ConfirmArgs, confirmed},
    exit::{Exit, Failure},
    output::{failed_job_count, message_count, print},
};

/// How many times a deletion with `--yes` restarts because new messages have arrived.
const RETRIES_MAX: u64 = 5;

pub(super) fn delete(name: &str, confirm: &ConfirmArgs, args: &ApiArgs) -> Result<(), Failure> {
    let (client, name) = (args.connect()?, queue_name(name)?);
    let show = ShowQueue::request(name.clone(), ());
    let mut queue = client.call(&show)?.parse()?;
    let mut selection = None;
    // The messages are selected before the prompt, so that only those that the operator confirms
    // are deleted.
    if backlog(&queue) > 0 && queue.managed && !confirm.dry_run {
        selection = Some(select(&client, &name)?);
        queue = client.call(&show)?.parse()?;
    }
    let messages = backlog(&queue);
    // Failed jobs exist only in the queue's history, which is deleted with it.
    let failed_jobs = match queue.failed_jobs {
        0 => String::new(),
        count => format!(", and {} in its history", failed_job_count(count)),
    };
    if messages > 0 || queue.failed_jobs > 0 || confirm.dry_run {
        check_deletable(&client, &queue)?;
        let action = format!(
            "delete the queue {name} and its {} ({} in flight){failed_jobs}",
            message_count(messages),
            queue.in_flight
        );
        if !confirmed(&action, confirm)? {
            return Ok(());
        }
    }
    let deleted = match selection {
        None => client
            .call(&DeleteQueue::request(name.clone(), ()))
            .map(|_| 0)
            .map_err(ClientError::into_write_failure)?,
        Some(selection) => {
            let retries = if confirm.yes { RETRIES_MAX } else { 0 };
            delete_with_messages(&client, &name, selection, messages, retries)?
        }
    };
    print(&format!(
        "deleted queue {name} and {}{failed_jobs}\n",
        message_count(deleted)
    ));
    Ok(())
}

/// Refuses what the cluster would refuse, before a dry run or a prompt.
fn check_deletable(client: &Client, queue: &Queue) -> Result<(), Failure> {
    let name = &queue.name;
    if !queue.managed {
        let reason = format!(
            "{name} is a plain tube: delete its jobs with `trellis tubes clear` (queue_not_found)"
        );
        return Err(Failure::new(Exit::Failed, reason));
    }
    if queue.dead_letter_sources == Some(0) {
        return Ok(());
    }
    for other in all_queues(client, "")? {
        // A queue that cannot be read is left to the cluster's own check.
        if other.managed
            && let Ok(Some(settings)) = client.settings(&other.name)
            && settings.dead_letter_queue.as_ref() == Some(name)
        {
            let reason = format!("{name} is the dead-letter queue of {} (in_use)", other.name);
            return Err(Failure::new(Exit::Failed, reason));
        }
    }
    Ok(())
}

fn select(client: &Client, name: &TubeName) -> Result<String, Failure> {
    let select = SelectMessages::request(name.clone(), select_all(None));
    Ok(client.call(&select)?.parse()?.selection)
}

/// Deletes a queue with the selected messages, and returns their number. If new messages arrive, it
/// selects again up to `retries` times.
fn delete_with_messages(
    client: &Client,
    name: &TubeName,
    selection: String,
    mut messages: u64,
    mut retries: u64,
) -> Result<u64, Failure> {
    let mut delete = DeleteQueue::request(name.clone(), ());
    delete.query.selection = Some(selection);
    loop {
        let error = loop {
            let Err(error) = client.call(&delete) else {
                return Ok(messages);
            };
            match error.selection() {
                // A large queue takes several requests.
                Some(rest) => delete.query.selection = Some(rest.to_owned()),
                None => break error,
            }
        };
        // `not_empty` means that a message arrived after the selection.
        if !error.has_code(Code::NotEmpty) || retries == 0 {
            return Err(error.into_write_failure());
        }
        retries -= 1;
        delete.query.selection = Some(select(client, name)?);
        let queue = client.queue(name.as_str())?;
        messages = queue.as_ref().map_or(0, backlog).max(messages);
    }
}
