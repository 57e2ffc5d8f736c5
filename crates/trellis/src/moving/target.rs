use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    endpoint::Endpoint,
    job::Job,
    server::{Lost, Server, State},
};

/// A job that goes on to be buried is put with this delay first, 136 years: no worker gets it in between.
const NEVER: Seconds = Seconds(u32::MAX);

/// The server that jobs are put into.
pub(super) struct Target {
    pub(super) server: Server,
    used: Option<TubeName>,
    /// Its longest job, in bytes.
    pub(super) body_bytes_max: u64,
    /// Whether it knows `reserve-job`, without which nothing can be buried there unseen.
    pub(super) buries: bool,
}

/// What became of one put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is there, under this id.
    In(JobId),
    /// It is not there.
    Out,
    /// There was no answer, or none that tells.
    Unknown,
}

impl Target {
    pub(super) fn connect(address: Endpoint<'_>) -> Result<Self, Lost> {
        let mut server = Server::connect(address)?;
        let body_bytes_max = server.stat("max-job-size")?;
        let buries = matches!(
            server.ask(Request::ReserveJob(JobId(0)))?,
            Reply::NotFound | Reply::Reserved { .. }
        );
        Ok(Self {
            server,
            used: None,
            body_bytes_max,
            buries,
        })
    }

    /// Puts them in order. One fate for each, and why not all are in.
    pub(super) fn put(&mut self, jobs: &[Job]) -> (Vec<Fate>, Option<Lost>) {
        let mut fates = Vec::with_capacity(jobs.len());
        let mut trouble = None;
        for group in jobs.chunk_by(|one, next| one.tube == next.tube) {
            trouble = self.put_in_one_tube(group, &mut fates).err();
            if trouble.is_some() {
                break;
            }
        }
        fates.resize(jobs.len(), Fate::Out);
        (fates, trouble)
    }

    fn put_in_one_tube(&mut self, jobs: &[Job], fates: &mut Vec<Fate>) -> Result<(), Lost> {
        if let Some(first) = jobs.first() {
            self.use_tube(&first.tube)?;
        }
        let put = |job: &Job| Request::Put {
            priority: job.priority,
            delay: if job.buried { NEVER } else { job.delay },
            ttr: job.ttr,
            body: job.body.clone(),
        };
        let puts: Vec<_> = jobs.iter().map(put).collect();
        let mut replies = Vec::with_capacity(jobs.len());
        let mut trouble = self.server.ask_into(&puts, &mut replies).err();
        let mut useless = Vec::new();
        for at in 0..jobs.len() {
            let fate = match replies.get(at) {
                Some(Reply::Inserted(new)) => Fate::In(*new),
                // beanstalkd had no memory to make it ready.
                Some(Reply::InsertedBuried(new)) => {
                    useless.push(*new);
                    Fate::Out
                }
                Some(Reply::OutOfMemory | Reply::Draining | Reply::JobTooBig) => Fate::Out,
                Some(_) | None => Fate::Unknown,
            };
            if let (None, Some(reply)) = (&trouble, replies.get(at))
                && !matches!(fate, Fate::In(_))
            {
                trouble = Some(self.server.unexpected("put", reply));
            }
            fates.push(fate);
        }
        for new in useless {
            self.server.delete(new)?;
        }
        trouble.map_or(Ok(()), Err)
    }

    /// Buries jobs that were put for that. Both commands of a job go in one write, so no worker sees it in between.
    pub(super) fn bury(
        &mut self,
        jobs: impl Iterator<Item = (JobId, Priority)>,
    ) -> Result<(), Lost> {
        let both = |(job, priority)| [Request::ReserveJob(job), Request::Bury { job, priority }];
        let requests: Vec<_> = jobs.flat_map(both).collect();
        for reply in self.server.ask_all(&requests)? {
            if !matches!(reply, Reply::Reserved { .. } | Reply::Buried) {
                return Err(self.server.unexpected("reserve-job and bury", &reply));
            }
        }
        Ok(())
    }

    /// The priority of a job that was put to be buried and is not yet; nobody else has seen it.
    pub(super) fn waits_for_burial(&mut self, new: JobId) -> Result<Option<Priority>, Lost> {
        let facts = self.server.jobs([new].into_iter())?.pop().flatten();
        let waits = facts.filter(|job| job.state == State::Delayed && job.delay == NEVER);
        Ok(waits.map(|job| job.priority))
    }

    /// Pauses a tube for as long as it is paused where its jobs come from.
    pub(super) fn pause(&mut self, tube: &TubeName, left: Seconds) -> Result<(), Lost> {
        self.use_tube(tube)?;
        let pause = Request::PauseTube {
            tube: tube.clone(),
            delay: left,
        };
        match self.server.ask(pause)? {
            Reply::Paused => Ok(()),
            other => Err(self.server.unexpected("pause-tube", &other)),
        }
    }

    /// Uses a tube with a random name, by which another connection can recognize this server.
    pub(super) fn mark(&mut self) -> Result<TubeName, Lost> {
        let name = format!("trellis-import-{:016x}", rand::random::<u64>());
        let name = TubeName::parse(name.as_bytes()).map_err(|bad| Lost(bad.to_string()))?;
        self.use_tube(&name)?;
        Ok(name)
    }

    /// A put goes where the last `use` went that succeeded, so its answer is waited for.
    pub(super) fn use_tube(&mut self, tube: &TubeName) -> Result<(), Lost> {
        if self.used.as_ref() != Some(tube) {
            match self.server.ask(Request::Use(tube.clone()))? {
                Reply::Using(_) => self.used = Some(tube.clone()),
                other => return Err(self.server.unexpected("use", &other)),
            }
        }
        Ok(())
    }
}
