//! Lets a stopping process wait until its worker sessions have closed. Otherwise the workers would
//! see a broken connection instead of being redirected.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

static OPEN_SESSIONS: AtomicUsize = AtomicUsize::new(0);

/// A guard that counts a session as open until its closing handshake is complete.
#[derive(Debug)]
pub struct OpenSession(());

impl OpenSession {
    /// Registers a session.
    pub fn register() -> Self {
        OPEN_SESSIONS.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for OpenSession {
    fn drop(&mut self) {
        OPEN_SESSIONS.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Waits until all sessions have closed, or until `limit` has passed.
pub async fn wait_for_sessions(limit: Duration) {
    let closed = async {
        while OPEN_SESSIONS.load(Ordering::Relaxed) > 0 {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(limit, closed).await;
}
