//! The requests of a move, which are repeated while a shard elects a leader or a node restarts.

use std::{
    fmt::Display,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use trellis_api::{
    Code, Operation, Request,
    admin::GroupsOverview,
    cluster::Cluster,
    queues::{Pause, QueueQuery, QueueSummary},
    routes::{ListQueues, PatchQueue, PauseQueue, ResumeQueue, ShowCluster},
    settings::{ChangedSettings, JSON_INTEGER_MAX},
};
use trellis_cli::{
    client::{Client, ClientError, Response, with_api_port},
    exit::{Exit, Failure},
    interrupt::interrupt_flag,
    output::notice,
};
use trellis_types::TubeName;

use super::args::RelocateArgs;
use crate::copier::{OUTAGE_MAX, RETRY_DELAY};

/// How many queues are changed at the same time. Concurrent commands share a sync, so that
/// thousands of queues can be deleted within the wait of one placement.
const CONCURRENCY: usize = 16;

/// How long a node may take to learn of a new placement rule, or of the other shards' levels.
const OVERVIEW_WAIT: Duration = Duration::from_secs(5);
const OVERVIEW_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Clients for the HTTP API and the admin port of one cluster.
pub(super) struct Remote {
    pub(super) api: Client,
    pub(super) admin: Client,
    /// Absent until the move changes something. Until then, an error or a signal ends it at once.
    interrupt_flag: Option<Arc<AtomicBool>>,
}

impl Remote {
    pub(super) fn connect(args: &RelocateArgs) -> Result<Self, Failure> {
        Ok(Self {
            api: Client::new(&with_api_port(&args.api), &args.admin.credentials)?,
            admin: args.admin.connect()?,
            interrupt_flag: None,
        })
    }

    pub(super) fn start_retrying(&mut self) -> Result<(), Failure> {
        self.interrupt_flag = Some(interrupt_flag()?);
        Ok(())
    }

    /// Lets requests continue after a signal, until the next one.
    pub(super) fn clear_interrupt(&self) {
        if let Some(flag) = &self.interrupt_flag {
            flag.store(false, Ordering::SeqCst);
        }
    }

    pub(super) fn check_interrupted(&self) -> Result<(), Failure> {
        match &self.interrupt_flag {
            Some(flag) if flag.load(Ordering::SeqCst) => {
                Err(Failure::new(Exit::Temporary, "interrupted"))
            }
            _ => Ok(()),
        }
    }

    /// Repeats `attempt` while it fails for a transient reason, for at most [`OUTAGE_MAX`].
    pub(super) fn retry<T>(
        &self,
        mut attempt: impl FnMut() -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let mut failing_since = None;
        loop {
            self.check_interrupted()?;
            let error = match attempt() {
                Err(error) if error.is_transient() || error.failure.exit == Exit::Temporary => {
                    error
                }
                result => return result,
            };
            if self.interrupt_flag.is_none() {
                return Err(error);
            }
            let since = failing_since.get_or_insert_with(|| {
                notice(&format!("retrying: {}", error.failure.message));
                Instant::now()
            });
            if since.elapsed() > OUTAGE_MAX {
                return Err(temporary(error.failure.message));
            }
            thread::sleep(RETRY_DELAY);
        }
    }

    /// Sends a request that can safely be repeated.
    pub(super) fn call<O: Operation>(
        &self,
        request: &Request<O>,
    ) -> Result<Response<O::Response>, ClientError> {
        self.retry(|| self.api.call_without_hint(request, None))
    }

    /// Like [`Self::call`], for a request that only its idempotency key makes safe to repeat. This
    /// waits for a node that has not learned of the end of the hold.
    pub(super) fn call_with_key<O: Operation>(
        &self,
        request: &Request<O>,
        key: &str,
    ) -> Result<Response<O::Response>, ClientError> {
        self.retry(|| until_routed(self.api.call_without_hint(request, Some(key))))
    }

    /// Like [`Self::call`], for a request that a shard refuses with `queue_not_found` until it has
    /// the latest routing table.
    pub(super) fn call_when_routed<O: Operation>(
        &self,
        request: &Request<O>,
    ) -> Result<Response<O::Response>, ClientError> {
        self.retry(|| until_routed(self.api.call_without_hint(request, None)))
    }

    pub(super) fn overview(&self) -> Result<GroupsOverview, Failure> {
        Ok(self.retry(|| Ok(self.read_overview()?))?)
    }

    /// Returns the shards and rules at a moment when no placement is in progress.
    pub(super) fn settled_overview(&self) -> Result<GroupsOverview, Failure> {
        Ok(self.retry(|| self.read_settled_overview())?)
    }

    /// One attempt of [`Self::settled_overview`].
    pub(super) fn read_settled_overview(&self) -> Result<GroupsOverview, ClientError> {
        let overview = self.read_overview()?;
        match overview.rules.iter().find(|rule| rule.placing) {
            Some(rule) => Err(temporary(format!("{} is being placed", rule.pattern))),
            None => Ok(overview),
        }
    }

    /// Returns the first settled overview that `is_expected` accepts, unless that takes longer than
    /// a node needs to catch up.
    pub(super) fn wait_for_overview(
        &self,
        is_expected: impl Fn(&GroupsOverview) -> bool,
    ) -> Result<Option<GroupsOverview>, Failure> {
        let deadline = Instant::now() + OVERVIEW_WAIT;
        loop {
            let overview = self.settled_overview()?;
            if is_expected(&overview) {
                return Ok(Some(overview));
            }
            if Instant::now() >= deadline {
                return Ok(None);
            }
            thread::sleep(OVERVIEW_POLL_INTERVAL);
        }
    }

    pub(super) fn cluster(&self) -> Result<Cluster, Failure> {
        self.call(&ShowCluster::request((), ()))?.parse()
    }

    fn read_overview(&self) -> Result<GroupsOverview, Failure> {
        let response = self.admin.get("/v1/groups")?;
        let is_starting = response.status == 503;
        response.parse().map_err(|failure| {
            let exit = if is_starting {
                Exit::Temporary
            } else {
                failure.exit
            };
            Failure::new(exit, failure.message)
        })
    }

    /// Lists the queues and tubes of all shards whose names start with `prefix`.
    pub(super) fn list(&self, prefix: &str) -> Result<Vec<(TubeName, QueueSummary)>, Failure> {
        let mut queues = Vec::new();
        let mut next = Some(String::new());
        while let Some(cursor) = next {
            let request = ListQueues::request((), ()).with_query(QueueQuery {
                prefix: prefix.to_owned(),
                cursor,
                ..QueueQuery::default()
            });
            let page = self.retry(|| {
                let page = self.api.call(&request)?.parse()?;
                match page.silent_groups.first() {
                    Some(group) => Err(temporary(format!("shard {group} does not respond"))),
                    None => Ok(page),
                }
            })?;
            for queue in page.queues {
                queues.push((tube_name(&queue.name)?, queue));
            }
            next = page.next;
        }
        Ok(queues)
    }

    pub(super) fn patch(
        &self,
        name: &TubeName,
        change: ChangedSettings,
    ) -> Result<(), ClientError> {
        self.call(&PatchQueue::request(name.clone(), change))
            .map(drop)
    }

    pub(super) fn set_closed(&self, name: &TubeName, closed: bool) -> Result<(), ClientError> {
        let change = ChangedSettings {
            closed: Some(closed),
            ..ChangedSettings::default()
        };
        self.patch(name, change)
    }

    /// A queue can hold more jobs than it accepts, for example dead letters. Without a limit of its
    /// own, it would get the shard's `default_max_messages`.
    pub(super) fn lift_limits(&self, name: &TubeName) -> Result<(), ClientError> {
        let change = ChangedSettings {
            closed: Some(false),
            max_messages: Some(Some(JSON_INTEGER_MAX)),
            max_bytes: Some(None),
            ..ChangedSettings::default()
        };
        self.patch(name, change)
    }

    /// Pauses a queue for `seconds`. With 0, it resumes the queue.
    pub(super) fn set_pause(&self, name: &TubeName, seconds: u32) -> Result<(), ClientError> {
        if seconds == 0 {
            return self.call(&ResumeQueue::request(name.clone(), ())).map(drop);
        }
        let for_s = Some(seconds);
        self.call(&PauseQueue::request(name.clone(), Pause { for_s }))
            .map(drop)
    }
}

fn until_routed<T>(result: Result<T, ClientError>) -> Result<T, ClientError> {
    match result {
        Err(error) if error.has_code(Code::QueueNotFound) => Err(temporary(error.failure.message)),
        result => result,
    }
}

/// Returns an error that [`Remote::retry`] waits out.
pub(super) fn temporary(reason: impl Into<String>) -> ClientError {
    Failure::new(Exit::Temporary, reason).into()
}

/// Parses a name from a response.
pub(super) fn tube_name(name: &str) -> Result<TubeName, Failure> {
    TubeName::parse(name.as_bytes())
        .map_err(|error| Failure::new(Exit::Failed, format!("{name:?}: {error}")))
}

/// Calls `change` for all `names`, several at a time. An error starts with its name.
pub(super) fn change_each<'a, T: Display + Sync + 'a>(
    names: impl IntoIterator<Item = &'a T>,
    change: impl Fn(&T) -> Result<(), ClientError> + Sync,
) -> Result<(), Failure> {
    let names: Vec<_> = names.into_iter().collect();
    let share = names.len().div_ceil(CONCURRENCY).max(1);
    let change_all = |names: &[&T]| {
        names
            .iter()
            .try_for_each(|name| change(name).map_err(|error| error.failure.context(name)))
    };
    thread::scope(|scope| {
        let spawn = |names| scope.spawn(move || change_all(names));
        let threads: Vec<_> = names.chunks(share).map(spawn).collect();
        threads.into_iter().try_for_each(|thread| {
            thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    })
}
