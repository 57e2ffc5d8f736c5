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
pub(super) struct Supervisor {
    socket: Option<Arc<(UnixDatagram, SocketAddr)>>,
}

impl Supervisor {
    /// As the environment says.
    pub(super) fn of_this_process() -> Self {
        let name = env::var("NOTIFY_SOCKET").unwrap_or_default();
        Self::at(&name)
    }

    /// `name` is a path, `@` and an abstract name, or empty.
    fn at(name: &str) -> Self {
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
    pub(super) fn started(&self) {
        static LIVES: Once = Once::new();
        self.tell("READY=1");
        LIVES.call_once(|| drop(tokio::spawn(self.clone().live())));
    }

    /// Extends the unit's `TimeoutStopSec`, which does not know `drain_timeout_s`.
    pub(super) fn stops_within(&self, limit: Duration) {
        self.tell(&format!("EXTEND_TIMEOUT_USEC={}", limit.as_micros()));
    }

    /// It was told to stop.
    pub(super) fn stopping(&self) {
        self.tell("STOPPING=1");
    }

    /// Twice within each period that the watchdog allows.
    async fn live(self) {
        let watched = env::var("WATCHDOG_USEC")
            .ok()
            .and_then(|text| text.parse().ok());
        let Some(micros) = watched.filter(|micros| *micros > 0) else {
            return;
        };
        loop {
            self.tell("WATCHDOG=1");
            tokio::time::sleep(Duration::from_micros(micros) / 2).await;
        }
    }

    fn tell(&self, what: &str) {
        let Some((socket, address)) = self.socket.as_deref() else {
            return;
        };
        if let Err(error) = socket.send_to_addr(what.as_bytes(), address) {
            tracing::debug!(%error, what, "cannot notify the service manager");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_supervisor_hears_by_path_and_by_abstract_name() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("notify");
        let name = format!("trellis-test-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).expect("a name");
        let ears = [
            (UnixDatagram::bind(&path), path.display().to_string()),
            (UnixDatagram::bind_addr(&abstract_name), format!("@{name}")),
        ];
        for (ear, name) in ears {
            Supervisor::at(&name).started();
            let mut heard = [0; 32];
            let length = ear.expect("bound").recv(&mut heard).expect("told");
            assert_eq!(&heard[..length], b"READY=1");
        }
        Supervisor::at("").started();
    }
}
