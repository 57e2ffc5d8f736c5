//! What systemd is told of a service of `Type=notify`: that it has started, that it stops, and that it lives.

use std::{
    env,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    sync::{Arc, Once},
    time::Duration,
};

/// The supervisor that started this process, if it wants to hear from it.
#[derive(Clone)]
pub(super) struct SystemdNotifier {
    socket: Option<Arc<(UnixDatagram, SocketAddr)>>,
}

impl SystemdNotifier {
    /// As the environment says.
    pub(super) fn from_env() -> Self {
        let name = env::var("NOTIFY_SOCKET").unwrap_or_default();
        Self::new(&name)
    }

    /// `name` is a path, `@` and an abstract name, or empty.
    fn new(name: &str) -> Self {
        let address = match name.strip_prefix('@') {
            Some(name) => SocketAddr::from_abstract_name(name),
            None if name.is_empty() => return Self { socket: None },
            None => SocketAddr::from_pathname(name),
        };
        let socket = address.and_then(|address| Ok((UnixDatagram::unbound()?, address)));
        if let Err(error) = &socket {
            tracing::warn!(%error, name, "cannot connect to the service manager (NOTIFY_SOCKET)");
        }
        Self {
            socket: socket.ok().map(Arc::new),
        }
    }

    /// It stays now: storage is open and the node looks for its cluster, however long that takes, or it is quarantined and
    /// waits for a person. From the first time on the watchdog hears that the runtime turns.
    pub(super) fn notify_ready(&self) {
        static WATCHDOG: Once = Once::new();
        self.send("READY=1");
        WATCHDOG.call_once(|| drop(tokio::spawn(self.clone().ping_watchdog())));
    }

    /// Extends the unit's `TimeoutStopSec`, which does not know `drain_timeout_s`.
    pub(super) fn extend_stop_timeout(&self, limit: Duration) {
        self.send(&format!("EXTEND_TIMEOUT_USEC={}", limit.as_micros()));
    }

    /// It was told to stop.
    pub(super) fn notify_stopping(&self) {
        self.send("STOPPING=1");
    }

    /// Twice within each period that the watchdog allows.
    async fn ping_watchdog(self) {
        let period = env::var("WATCHDOG_USEC")
            .ok()
            .and_then(|text| text.parse().ok());
        let Some(micros) = period.filter(|micros| *micros > 0) else {
            return;
        };
        loop {
            self.send("WATCHDOG=1");
            tokio::time::sleep(Duration::from_micros(micros) / 2).await;
        }
    }

    fn send(&self, message: &str) {
        let Some((socket, address)) = self.socket.as_deref() else {
            return;
        };
        if let Err(error) = socket.send_to_addr(message.as_bytes(), address) {
            tracing::debug!(%error, what = message, "cannot notify the service manager");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn notifications_reach_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let name = format!("trellis-test-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).expect("a name");
        let sockets = [
            (UnixDatagram::bind(&path), path.display().to_string()),
            (UnixDatagram::bind_addr(&abstract_name), format!("@{name}")),
        ];
        for (socket, name) in sockets {
            SystemdNotifier::new(&name).notify_ready();
            let mut received = [0; 32];
            let length = socket
                .expect("bound")
                .recv(&mut received)
                .expect("a notification");
            assert_eq!(&received[..length], b"READY=1");
        }
        SystemdNotifier::new("").notify_ready();
    }
}
