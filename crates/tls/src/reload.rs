//! Reloads files such as certificates and tokens while the node runs.
//!
//! A thread rereads a set of files periodically, and parses them again if their contents have
//! changed. If they are unreadable or invalid, the last valid value stays in use. That is expected
//! for a short time, because a certificate and its key are not replaced atomically. The thread
//! therefore retries more often, and reports an error only if the files stay invalid.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use anyhow::Context as _;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;
use trellis_limits::text;

/// How often the files are read. They are small, and the removal of a token or a CA should take
/// effect soon.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often the files are read while they are invalid, which is usually because only some have
/// been replaced so far.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the files may be invalid before this is reported as an error.
const INVALID_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// A value that is parsed from a set of files, and replaced when they change to other valid
/// contents. Clones share the value.
pub struct Reloadable<T>(Arc<Inner<T>>);

struct Inner<T> {
    label: &'static str,
    current: RwLock<Arc<T>>,
    reload_error: RwLock<Option<String>>,
    reloads: watch::Sender<()>,
    /// Locked for a whole reload, so that older contents never replace newer ones.
    source: Mutex<Source<T>>,
}

type Parser<T> = Box<dyn Fn(&[Vec<u8>]) -> anyhow::Result<T> + Send>;

struct Source<T> {
    files: Vec<PathBuf>,
    parse: Parser<T>,
    /// The contents from which the current value was parsed.
    loaded: Vec<Vec<u8>>,
    invalid_since: Option<Instant>,
}

impl<T: Send + Sync + 'static> Reloadable<T> {
    /// Reads `files`, and passes their contents to `parse` in the same order. Fails if a file
    /// cannot be read or `parse` fails.
    ///
    /// A thread then polls the files until the last clone is dropped. `label` names them in log
    /// messages.
    pub fn new(
        label: &'static str,
        files: Vec<PathBuf>,
        parse: impl Fn(&[Vec<u8>]) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<Self> {
        let contents = read_all(&files)?;
        let reloadable = Self(Arc::new(Inner {
            label,
            current: RwLock::new(Arc::new(parse(&contents)?)),
            reload_error: RwLock::new(None),
            reloads: watch::Sender::new(()),
            source: Mutex::new(Source {
                files,
                parse: Box::new(parse),
                loaded: contents,
                invalid_since: None,
            }),
        }));
        let inner = Arc::downgrade(&reloadable.0);
        thread::Builder::new()
            .name("trellis-files".to_owned())
            .spawn(move || poll_files(&inner))?;
        Ok(reloadable)
    }

    /// Returns the value from the latest valid version of the files.
    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.0.current.read())
    }

    /// Returns a receiver that is notified after each later change of the value.
    pub fn subscribe(&self) -> watch::Receiver<()> {
        self.0.reloads.subscribe()
    }

    /// Reads the files now, which blocks. If they are invalid, [`Self::reload_error`] reports that
    /// without a grace period.
    pub fn refresh(&self) {
        self.0.reload(Duration::ZERO);
    }

    /// Returns the reason why the files on disk cannot be loaded. This is `None` if they are valid,
    /// or have been invalid only for a short grace period.
    pub fn reload_error(&self) -> Option<String> {
        self.0.reload_error.read().clone()
    }
}

impl<T> Clone for Reloadable<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reloadable").field(&self.0.label).finish()
    }
}

fn poll_files<T>(inner: &Weak<Inner<T>>) {
    let mut is_valid = true;
    loop {
        thread::sleep(if is_valid {
            POLL_INTERVAL
        } else {
            RETRY_INTERVAL
        });
        let Some(inner) = inner.upgrade() else { return };
        is_valid = inner.reload(INVALID_GRACE_PERIOD);
    }
}

impl<T> Inner<T> {
    /// Loads the files if they have changed, and returns whether they are valid.
    fn reload(&self, grace_period: Duration) -> bool {
        let label = self.label;
        let mut source = self.source.lock();
        let update = read_all(&source.files).and_then(|contents| {
            if contents == source.loaded {
                return Ok(None);
            }
            (source.parse)(&contents).map(|value| Some((contents, value)))
        });
        match update {
            Ok(update) => {
                source.invalid_since = None;
                let had_error = self.reload_error.write().take().is_some();
                if let Some((contents, value)) = update {
                    source.loaded = contents;
                    *self.current.write() = Arc::new(value);
                    self.reloads.send_replace(());
                    tracing::info!("{label}: reloaded the changed files");
                } else if had_error {
                    tracing::info!("{label}: the files match the loaded ones again");
                }
            }
            Err(error) => {
                let reason = format!("{error:#}");
                let since = *source.invalid_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= grace_period
                    && self.reload_error.read().as_ref() != Some(&reason)
                {
                    tracing::error!(
                        why = reason,
                        "{label}: the changed files are invalid; the last valid ones remain in use"
                    );
                    *self.reload_error.write() = Some(reason);
                }
            }
        }
        source.invalid_since.is_none()
    }
}

fn read_all(files: &[PathBuf]) -> anyhow::Result<Vec<Vec<u8>>> {
    files.iter().map(|path| read_file(path)).collect()
}

pub(crate) fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    text::read_file(path)
        .map(String::into_bytes)
        .with_context(|| format!("{} cannot be read", path.display()))
}
