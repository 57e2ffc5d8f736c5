use std::{
    fmt,
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    thread,
    time::{Duration, Instant},
};

use parking_lot::RwLock;
use trellis_types::limits;

/// How often the files are read. They are small, and whoever takes a right away wants to see it gone.
const READ_EVERY: Duration = Duration::from_secs(5);
/// After a set that is no good: two files are not replaced at one moment.
const READ_AGAIN: Duration = Duration::from_secs(1);
/// So long may a set be no good before that is an error.
const TORN_MAX: Duration = Duration::from_secs(10);

/// What was made of some files, and is made anew when they change. A set of files that is no good changes nothing: the
/// last good one stays. Clones are the same.
pub struct Watched<T>(Arc<Inner<T>>);

struct Inner<T> {
    what: &'static str,
    now: RwLock<Arc<T>>,
    trouble: RwLock<Option<String>>,
}

impl<T: Send + Sync + 'static> Watched<T> {
    /// Reads `files` and makes of them what `make` makes; `what` names it in the log. From then on a thread looks whether
    /// they change, for as long as a clone of this is there.
    ///
    /// # Errors
    ///
    /// A file that can't be read, or what `make` says.
    pub fn new(
        what: &'static str,
        files: Vec<PathBuf>,
        make: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + 'static,
    ) -> Result<Self, String> {
        let read = read_all(&files)?;
        let watched = Self(Arc::new(Inner {
            what,
            now: RwLock::new(Arc::new(make(&read)?)),
            trouble: RwLock::new(None),
        }));
        let inner = Arc::downgrade(&watched.0);
        thread::Builder::new()
            .name("trellis-files".to_owned())
            .spawn(move || watch(&inner, &files, read, make))
            .map_err(|error| error.to_string())?;
        Ok(watched)
    }

    /// What the last good set of files says.
    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.0.now.read())
    }

    /// Why the files on disk are not what is in use; `None` if they are.
    pub fn trouble(&self) -> Option<String> {
        self.0.trouble.read().clone()
    }
}

impl<T> Clone for Watched<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> fmt::Debug for Watched<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watched").field(&self.0.what).finish()
    }
}

fn watch<T>(
    inner: &Weak<Inner<T>>,
    files: &[PathBuf],
    mut known: Vec<Vec<u8>>,
    make: impl Fn(&[Vec<u8>]) -> Result<T, String>,
) {
    let mut torn_since: Option<Instant> = None;
    loop {
        thread::sleep(if torn_since.is_some() {
            READ_AGAIN
        } else {
            READ_EVERY
        });
        let Some(inner) = inner.upgrade() else { return };
        let what = inner.what;
        let new = read_all(files).and_then(|read| {
            if read == known {
                return Ok(None);
            }
            make(&read).map(|made| Some((read, made)))
        });
        match new {
            Ok(new) => {
                torn_since = None;
                let had_trouble = inner.trouble.write().take().is_some();
                if let Some((read, made)) = new {
                    known = read;
                    *inner.now.write() = Arc::new(made);
                    tracing::info!("{what}: reloaded the changed files");
                } else if had_trouble {
                    tracing::info!("{what}: the files match the loaded ones again");
                }
            }
            Err(why) => {
                let since = *torn_since.get_or_insert_with(Instant::now);
                if since.elapsed() >= TORN_MAX && inner.trouble.read().as_ref() != Some(&why) {
                    tracing::error!(
                        why,
                        "{what}: the changed files are invalid; the last valid ones remain in use"
                    );
                    *inner.trouble.write() = Some(why);
                }
            }
        }
    }
}

fn read_all(files: &[PathBuf]) -> Result<Vec<Vec<u8>>, String> {
    files.iter().map(|path| read(path)).collect()
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let shown = path.display();
    let failed = |error| format!("{shown} cannot be read: {error}");
    let mut bytes = Vec::new();
    let limit = limits::WATCHED_FILE_BYTES_MAX as u64;
    let file = File::open(path).map_err(failed)?;
    file.take(limit + 1)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    if bytes.len() > limits::WATCHED_FILE_BYTES_MAX {
        return Err(format!("{shown} is larger than 1 MiB"));
    }
    Ok(bytes)
}
