//! The command `trellis queues delete`.

use trellis_api::{
    Code, Operation as _,
    queues::{FAILED_JOBS_FIELD, Queue},
    routes::{CountSchedules, DeleteQueue, SelectMessages, ShowQueue},
    schedules::QueueSchedules,
};
use trellis_types::TubeName;

use super::{bulk::select_all, overview::backlog, patterns::all_queues};
use crate::{
    args::ApiArgs,
    client::{Client, queue_name},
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
        // Jobs that have failed since the question must not go unnoticed.
        let with_failed_jobs = confirm.yes || self.queue.failed_jobs > 0;
        let mut retries = if confirm.yes { RETRIES_MAX } else { 0 };
        let mut messages = backlog(&self.queue);
        let mut delete = DeleteQueue::request(self.name.clone(), ());
        delete.query.selection = self.selection;
        loop {
            let Err(error) = client.call(&delete) else {
                return Ok(messages);
            };
            if let Some(rest) = error.selection() {
                // A large queue takes several requests.
                delete.query.selection = Some(rest.to_owned());
            } else if error.field() == Some(FAILED_JOBS_FIELD) {
                if !with_failed_jobs {
                    let reason = format!(
                        "jobs of {} have failed meanwhile, so nothing was deleted",
                        self.name
                    );
                    return Err(Failure::new(Exit::Failed, reason));
                }
                // Only a node that asks for this parameter knows it.
                delete.query.failed_jobs = true;
            } else if error.has_code(Code::NotEmpty)
                && delete.query.selection.is_some()
                && retries > 0
            {
                // A message has arrived after the selection.
                retries -= 1;
                delete.query.selection = Some(select(client, &self.name)?);
                let queue = client.queue(self.name.as_str())?;
                messages = queue.as_ref().map_or(0, backlog).max(messages);
            } else {
                return Err(error.into_write_failure());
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
