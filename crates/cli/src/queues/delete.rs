//! The command `trellis queues delete`.

use trellis_api::{
    Code, Operation as _,
    queues::Queue,
    routes::{CountSchedules, DeleteQueue, SelectMessages, ShowQueue},
    schedules::QueueSchedules,
};
use trellis_types::TubeName;

use super::{bulk::select_all, overview::backlog, patterns::all_queues};
use crate::{
    args::ApiArgs,
    client::{Client, ClientError, queue_name},
    confirm::{ConfirmArgs, confirmed, warn},
    exit::{Exit, Failure},
    output::{failed_job_count, message_count, print},
};

/// How many times a deletion with `--yes` restarts because new messages have arrived.
const RETRIES_MAX: u64 = 5;

/// A queue that is about to be deleted.
pub(crate) struct Deletion {
    name: TubeName,
    queue: Queue,
    /// Its messages, if it has any.
    selection: Option<String>,
}

impl Deletion {
    /// Selects the messages. This comes before the prompt, so that only those that the operator
    /// confirms are deleted.
    pub(crate) fn prepare(
        client: &Client,
        name: TubeName,
        confirm: &ConfirmArgs,
    ) -> Result<Self, Failure> {
        let show = ShowQueue::request(name.clone(), ());
        let mut queue = client.call(&show)?.parse()?;
        let mut selection = None;
        if backlog(&queue) > 0 && queue.managed && !confirm.dry_run {
            selection = Some(select(client, &name)?);
            queue = client.call(&show)?.parse()?;
        }
        Ok(Self {
            name,
            queue,
            selection,
        })
    }

    /// Deletes the queue, and returns the number of its messages.
    pub(crate) fn execute(self, client: &Client, confirm: &ConfirmArgs) -> Result<u64, Failure> {
        match self.selection {
            None => client
                .call(&DeleteQueue::request(self.name, ()))
                .map(|_| 0)
                .map_err(ClientError::into_write_failure),
            Some(selection) => {
                let retries = if confirm.yes { RETRIES_MAX } else { 0 };
                delete_with_messages(client, &self.name, selection, backlog(&self.queue), retries)
            }
        }
    }
}

pub(super) fn delete(name: &str, confirm: &ConfirmArgs, args: &ApiArgs) -> Result<(), Failure> {
    let (client, name) = (args.connect()?, queue_name(name)?);
    let deletion = Deletion::prepare(&client, name.clone(), confirm)?;
    let queue = &deletion.queue;
    let messages = backlog(queue);
    // Failed jobs exist only in the queue's history, which is deleted with it.
    let failed_jobs = match queue.failed_jobs {
        0 => String::new(),
        count => format!(", and {} in its history", failed_job_count(count)),
    };
    let schedules = schedules_of(&client, &name)?;
    if messages > 0 || queue.failed_jobs > 0 || schedules.count > 0 || confirm.dry_run {
        check_deletable(&client, queue)?;
        if schedules.count > 0 {
            warn(&describe_schedules(&schedules, &name));
        }
        let action = format!(
            "delete the queue {name} and its {} ({} in flight){failed_jobs}",
            message_count(messages),
            queue.in_flight
        );
        if !confirmed(&action, confirm)? {
            return Ok(());
        }
    }
    let deleted = deletion.execute(&client, confirm)?;
    print(&format!(
        "deleted queue {name} and {}{failed_jobs}\n",
        message_count(deleted)
    ));
    Ok(())
}

/// Finds the schedules that send to a queue.
pub(crate) fn schedules_of(client: &Client, name: &TubeName) -> Result<QueueSchedules, Failure> {
    let request = CountSchedules::request(name.clone(), ());
    client.call(&request)?.parse()
}

fn describe_schedules(
    QueueSchedules { count, names }: &QueueSchedules,
    queue: &TubeName,
) -> String {
    let subject = match count {
        1 => "1 schedule sends".to_owned(),
        _ => format!("{count} schedules send"),
    };
    let mut text = format!("{subject} to {queue}, and will fail without it");
    if !names.is_empty() {
        text += &format!(": {}", names.join(", "));
        if *count > names.len() as u64 {
            text += " and others";
        }
    }
    text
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
        if other.dead_letter_queue.as_ref() == Some(name) {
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
