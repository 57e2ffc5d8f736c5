use std::{
    fmt, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use trellis_api::{
    Operation as _,
    fields::parse_id,
    import::{ImportedMessage, ImportedMessages},
    routes::ImportMessages,
};
use trellis_cli::{client::Client, interrupt::interrupt_flag, output::print};

use super::{
    job::Job,
    notes::Notes,
    report::{Report, grouped, seconds},
    server::Lost,
    target::{Fate, Target},
};
use crate::{
    exit::{Exit, Failure},
    progress::Progress,
};

/// How long a server may be away, or refuse jobs, before a move ends.
const AWAY_MAX: Duration = Duration::from_secs(60);

/// Between two tries.
const AGAIN: Duration = Duration::from_millis(500);

/// Puts jobs into the target and keeps account of them, wherever they come from.
pub(super) struct Carrier {
    pub(super) notes: Notes,
    pub(super) report: Report,
    pub(super) progress: Progress,
    started: Instant,
    interrupt_flag: Arc<AtomicBool>,
    /// Since when nothing has been moved because of a server.
    trouble_since: Option<Instant>,
}

/// Why a move stops here.
#[derive(Debug)]
pub(super) enum Stop {
    /// For as long as a server is away or refuses jobs.
    Pause(Lost),
    /// For good.
    End(Failure),
}

impl From<Lost> for Stop {
    fn from(lost: Lost) -> Self {
        Self::Pause(lost)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::End(failure)
    }
}

impl Carrier {
    pub(super) fn new(notes: Notes) -> Result<Self, Failure> {
        Ok(Self {
            notes,
            report: Report::default(),
            progress: Progress::new(false),
            started: Instant::now(),
            interrupt_flag: interrupt_flag()?,
            trouble_since: None,
        })
    }

    /// Copies jobs into the target. Returns why some are not there, if so; those that are stand among the twins of
    /// `notes`.
    pub(super) fn copy(&mut self, target: &mut Target, jobs: &[Job]) -> Result<Option<Lost>, Stop> {
        self.check_asked_to_stop()?;
        let too_long = |job: &&Job| job.body.len() as u64 > target.body_bytes_max;
        if let Some(job) = jobs.iter().find(too_long) {
            let why = format!(
                "job {} of {} has {} bytes, but the target accepts only {}: raise body_bytes_max on all target \
                 nodes (beanstalkd: -z) and run the import again",
                job.id,
                job.tube,
                grouped(job.body.len() as u64),
                grouped(target.body_bytes_max)
            );
            return Err(Failure::new(Exit::Failed, why).into());
        }
        self.notes.begin(jobs)?;
        let (fates, trouble) = target.put(jobs);
        let (mut arrived, mut to_bury) = (Vec::new(), Vec::new());
        for (job, fate) in jobs.iter().zip(fates) {
            match fate {
                Fate::In(new) => {
                    arrived.push((job.id, new));
                    if job.buried {
                        to_bury.push((new, job.priority));
                    }
                }
                Fate::Unknown => self.notes.doubled(job.id, &job.tube, None)?,
                Fate::Out => {}
            }
        }
        self.notes.arrived(&arrived)?;
        self.notes.answered();
        target.bury(to_bury.into_iter())?;
        Ok(trouble)
    }

    /// Copies the jobs of one queue through the import route; `messages` has the form of each for that route.
    pub(super) fn restore(
        &mut self,
        api: &Client,
        jobs: &[Job],
        messages: Vec<ImportedMessage>,
    ) -> Result<(), Failure> {
        self.check_asked_to_stop()?;
        let Some(Job { tube, .. }) = jobs.first() else {
            return Ok(());
        };
        let request = ImportMessages::request(tube.clone(), ImportedMessages { messages });
        let key = format!("import-{:032x}", rand::random::<u128>());
        self.notes.begin(jobs)?;
        let mut is_uncertain = false;
        let answer = loop {
            let error = match api.call_with_key(&request, Some(&key)) {
                Ok(answer) => break answer.parse(),
                Err(error) => error,
            };
            is_uncertain |= error.is_uncertain();
            if !error.is_transient() {
                break Err(error.failure.context(tube));
            }
            if let Err(failure) = self.connect_again(Lost(error.failure.message), || Ok(())) {
                break Err(failure);
            }
        };
        let (mut arrived, mut refusal) = (Vec::new(), None);
        for (at, job) in jobs.iter().enumerate() {
            match answer.as_ref().map(|answer| answer.messages.get(at)) {
                Ok(result) => match result.and_then(|it| parse_id("id", it.id.as_ref()?).ok()) {
                    Some(new) => arrived.push((job.id, new)),
                    None => {
                        let code = result
                            .and_then(|it| Some(it.code?.name()))
                            .unwrap_or_default();
                        refusal.get_or_insert_with(|| {
                            format!("{tube} refused message {}: {code:?}", job.id)
                        });
                    }
                },
                Err(_) if is_uncertain => self.notes.doubled(job.id, tube, None)?,
                Err(_) => {}
            }
        }
        self.notes.arrived(&arrived)?;
        self.notes.end()?;
        answer?;
        refusal.map_or(Ok(()), |why| Err(Failure::new(Exit::Failed, why)))
    }

    /// So many more are where they belong, and about so many are to come.
    pub(super) fn moved(&mut self, jobs: u64, left: u64) {
        self.report.moved += jobs;
        if jobs > 0 {
            self.trouble_since = None;
        }
        let done = self.report.moved;
        self.progress.update(|elapsed| {
            let rate = done as f64 / elapsed;
            let mut line = format!(
                "{} of {} jobs, {} per second",
                grouped(done),
                grouped(done + left),
                grouped(rate as u64)
            );
            if rate >= 1.0 {
                let time = Duration::from_secs_f64(left as f64 / rate);
                line += &format!(", {} remaining", seconds(time));
            }
            line
        });
    }

    /// Tries until `connect` succeeds; ends the move if nothing has got on for too long.
    pub(super) fn connect_again<T>(
        &mut self,
        mut why: Lost,
        mut connect: impl FnMut() -> Result<T, Lost>,
    ) -> Result<T, Failure> {
        let since = *self.trouble_since.get_or_insert_with(Instant::now);
        loop {
            self.progress.update(|_| format!("waiting: {why}"));
            thread::sleep(AGAIN);
            self.check_asked_to_stop()?;
            if since.elapsed() > AWAY_MAX {
                let why = format!("{why}; run the import again to continue");
                return Err(Failure::new(Exit::Temporary, why));
            }
            match connect() {
                Ok(connected) => return Ok(connected),
                Err(lost) => why = lost,
            }
        }
    }

    pub(super) fn check_asked_to_stop(&self) -> Result<(), Failure> {
        if self.interrupt_flag.load(Ordering::SeqCst) {
            let why = "interrupted; run the import again to continue";
            return Err(Failure::new(Exit::Temporary, why));
        }
        Ok(())
    }

    /// Prints what came of it.
    pub(super) fn tell(
        mut self,
        result: Result<(), Failure>,
        as_json: bool,
    ) -> Result<(), Failure> {
        let took = self.started.elapsed();
        self.report.unfinished = self.notes.unfinished();
        self.report.doubled = mem::take(&mut self.notes).into_doubled();
        drop(self.progress);
        let why = result
            .as_ref()
            .err()
            .map(|failure| failure.message.as_str());
        let text: &dyn fmt::Display = if as_json {
            &format!("{:#}\n", self.report.json(took, why))
        } else {
            &self.report.text(took)
        };
        print(&text.to_string());
        result
    }
}
