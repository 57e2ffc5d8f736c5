//! Copies batches of jobs to the target, for imports from any source. It also handles reconnects,
//! progress and the final report.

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
use trellis_cli::{
    client::Client,
    exit::{Exit, Failure},
    interrupt::interrupt_flag,
    output::{format_duration, print},
};

use crate::{
    job::{Job, check_size},
    progress::Progress,
    progress_file::ProgressFile,
    report::{Report, with_commas},
    server_error::ServerError,
    sink::server::{PutOutcome, Target},
};

/// How long a server may be unreachable, or reject jobs, before the import fails.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_secs(60);

pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Copies jobs to the target and records the outcome for each.
pub(crate) struct Copier {
    pub(crate) progress_file: ProgressFile,
    pub(crate) report: Report,
    pub(crate) progress: Progress,
    /// What the user repeats after an interruption, such as `import`.
    command: &'static str,
    started: Instant,
    interrupt_flag: Arc<AtomicBool>,
    /// When a server error first interrupted the import. It is cleared whenever a job is moved.
    failing_since: Option<Instant>,
}

/// Why a step of the import failed.
#[derive(Debug)]
pub(crate) enum CopyError {
    /// A server is unreachable or rejects jobs. The import reconnects and continues.
    Transient(ServerError),
    /// The import must stop.
    Fatal(Failure),
}

impl From<ServerError> for CopyError {
    fn from(error: ServerError) -> Self {
        if error.is_refusal {
            Self::Fatal(error.into_failure())
        } else {
            Self::Transient(error)
        }
    }
}

impl From<Failure> for CopyError {
    fn from(failure: Failure) -> Self {
        Self::Fatal(failure)
    }
}

impl Copier {
    pub(crate) fn new(progress_file: ProgressFile) -> Result<Self, Failure> {
        Self::for_command("import", progress_file)
    }

    pub(crate) fn for_command(
        command: &'static str,
        progress_file: ProgressFile,
    ) -> Result<Self, Failure> {
        Ok(Self {
            command,
            progress_file,
            report: Report::default(),
            progress: Progress::new(false),
            started: Instant::now(),
            interrupt_flag: interrupt_flag()?,
            failing_since: None,
        })
    }

    /// Puts jobs into the target, and buries those that were buried. The copied jobs become pending
    /// moves in the progress file.
    ///
    /// If some jobs were not copied, the error is returned as `Ok(Some(_))`, so that the caller can
    /// first complete the others. It ignores an interrupt, because the jobs may be reserved.
    pub(crate) fn copy(
        &mut self,
        target: &mut Target,
        jobs: &[Job],
    ) -> Result<Option<ServerError>, CopyError> {
        let mut fitting = Vec::with_capacity(jobs.len());
        let mut size_error = None;
        for job in jobs {
            match check_size(job.id, &job.tube, &job.body, target.body_bytes_max) {
                Ok(()) => fitting.push(job.clone()),
                Err(error) => size_error = size_error.or(Some(error)),
            }
        }
        self.progress_file.begin_batch(&fitting)?;
        let (outcomes, put_error) = target.put(&fitting);
        let (mut copied, mut to_bury) = (Vec::new(), Vec::new());
        for (job, outcome) in fitting.iter().zip(outcomes) {
            match outcome {
                PutOutcome::Inserted(new_id) => {
                    copied.push((job.id, new_id));
                    if job.buried {
                        to_bury.push((new_id, job.priority, &job.tube));
                    }
                }
                PutOutcome::Unknown => self
                    .progress_file
                    .record_duplicate(job.id, &job.tube, None)?,
                PutOutcome::NotInserted => {}
            }
        }
        self.progress_file.record_copied(&copied)?;
        self.progress_file.clear_unconfirmed();
        target.bury(&to_bury)?;
        Ok(put_error.or(size_error))
    }

    /// Copies the messages of one queue through the HTTP import route. `messages[i]` is the request
    /// form of `jobs[i]`.
    ///
    /// Retries use the same idempotency key, so they create no duplicates.
    pub(crate) fn import_messages(
        &mut self,
        api: &Client,
        jobs: &[Job],
        messages: Vec<ImportedMessage>,
    ) -> Result<(), Failure> {
        self.check_interrupted()?;
        let Some(Job { tube, .. }) = jobs.first() else {
            return Ok(());
        };
        let request = ImportMessages::request(tube.clone(), ImportedMessages { messages });
        let key = format!("import-{:032x}", rand::random::<u128>());
        self.progress_file.begin_batch(jobs)?;
        let mut is_uncertain = false;
        let response = loop {
            let error = match api.call_with_key(&request, Some(&key)) {
                Ok(response) => break response.parse(),
                Err(error) => error,
            };
            is_uncertain |= error.is_uncertain();
            if !error.is_transient() {
                break Err(error.failure.context(tube));
            }
            if let Err(failure) = self.reconnect(ServerError::new(error.failure.message), || Ok(()))
            {
                break Err(failure);
            }
        };
        let (mut copied, mut rejection) = (Vec::new(), None);
        for (index, job) in jobs.iter().enumerate() {
            match response
                .as_ref()
                .map(|response| response.messages.get(index))
            {
                Ok(result) => {
                    match result.and_then(|item| parse_id("id", item.id.as_ref()?).ok()) {
                        Some(new_id) => copied.push((job.id, new_id)),
                        None => {
                            let code = result
                                .and_then(|item| Some(item.code?.name()))
                                .unwrap_or_default();
                            rejection.get_or_insert_with(|| {
                                format!("{tube} refused message {}: {code:?}", job.id)
                            });
                        }
                    }
                }
                Err(_) if is_uncertain => {
                    self.progress_file.record_duplicate(job.id, tube, None)?
                }
                Err(_) => {}
            }
        }
        self.progress_file.record_copied(&copied)?;
        self.progress_file.end_batch()?;
        response?;
        rejection.map_or(Ok(()), |reason| Err(Failure::new(Exit::Failed, reason)))
    }

    /// Records that `jobs` more jobs were moved and about `remaining` are left, and updates the
    /// progress line.
    pub(crate) fn record_moved(&mut self, jobs: u64, remaining: u64) {
        self.report.moved += jobs;
        if jobs > 0 {
            self.failing_since = None;
        }
        let done = self.report.moved;
        self.progress.update(|elapsed| {
            let rate = done as f64 / elapsed;
            let mut line = format!(
                "{} of {} jobs, {} per second",
                with_commas(done),
                with_commas(done + remaining),
                with_commas(rate as u64)
            );
            if rate >= 1.0 {
                let seconds = (remaining as f64 / rate).ceil() as u64;
                line += &format!(", {} remaining", format_duration(seconds));
            }
            line
        });
    }

    /// Retries `connect` until it succeeds. Fails on an interrupt, or if no job has been moved for
    /// [`OUTAGE_MAX`] since the first error.
    pub(crate) fn reconnect<T>(
        &mut self,
        mut last_error: ServerError,
        mut connect: impl FnMut() -> Result<T, ServerError>,
    ) -> Result<T, Failure> {
        let since = *self.failing_since.get_or_insert_with(Instant::now);
        loop {
            self.progress.update(|_| format!("waiting: {last_error}"));
            thread::sleep(RETRY_DELAY);
            self.check_interrupted()?;
            if since.elapsed() > OUTAGE_MAX {
                let last_error =
                    format!("{last_error}; run the {} again to continue", self.command);
                return Err(Failure::new(Exit::Temporary, last_error));
            }
            match connect() {
                Ok(connected) => return Ok(connected),
                Err(error) => last_error = error,
            }
        }
    }

    pub(crate) fn check_interrupted(&self) -> Result<(), Failure> {
        if self.interrupt_flag.load(Ordering::SeqCst) {
            let reason = format!("interrupted; run the {} again to continue", self.command);
            return Err(Failure::new(Exit::Temporary, reason));
        }
        Ok(())
    }

    /// Prints the final report, and returns `result`.
    pub(crate) fn print_report(
        mut self,
        result: Result<(), Failure>,
        as_json: bool,
    ) -> Result<(), Failure> {
        let elapsed = self.started.elapsed();
        self.report.unfinished = self.progress_file.unfinished();
        self.report.duplicates = mem::take(&mut self.progress_file).into_duplicates();
        drop(self.progress);
        let error = result
            .as_ref()
            .err()
            .map(|failure| failure.message.as_str());
        let text: &dyn fmt::Display = if as_json {
            &format!("{:#}\n", self.report.json(elapsed, error))
        } else {
            &self.report.text(elapsed)
        };
        print(&text.to_string());
        result
    }
}
