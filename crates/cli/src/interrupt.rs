//! Graceful interruption of commands that send several requests.

use std::{
    fs,
    future::pending,
    io, process,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::exit::{Exit, Failure};

/// Returns a flag that the first signal sets, so that the current request can finish. A second
/// SIGINT or SIGTERM exits.
pub fn interrupt_flag() -> Result<Arc<AtomicBool>, Failure> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let flag = interrupted.clone();
    on_stop_signals(
        move || flag.store(true, Ordering::SeqCst),
        || process::exit(Exit::Temporary as i32),
    )?;
    Ok(interrupted)
}

/// Starts a thread that calls `stop` for SIGINT, SIGTERM and SIGHUP, and `abort` for the second
/// SIGINT or SIGTERM.
///
/// SIGHUP never counts toward `abort`, because it does not come alone. A closed terminal can send
/// it twice, and systemd ends a login session with SIGTERM and SIGHUP together.
pub(crate) fn on_stop_signals(
    stop: impl Fn() + Send + 'static,
    abort: impl FnOnce() + Send + 'static,
) -> Result<(), Failure> {
    let failed = |error: io::Error| Failure::new(Exit::System, error.to_string());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()
        .map_err(failed)?;
    let context = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut hang_up = listen_for_hang_up().map_err(failed)?;
    drop(context);
    thread::spawn(move || {
        runtime.block_on(async {
            let mut requests = 0;
            while requests < 2 {
                tokio::select! {
                    _ = interrupt.recv() => requests += 1,
                    _ = terminate.recv() => requests += 1,
                    () = receive(hang_up.as_mut()) => {}
                }
                stop();
            }
        });
        abort();
    });
    Ok(())
}

/// Listens for SIGHUP, unless that would undo `nohup`.
pub fn listen_for_hang_up() -> io::Result<Option<Signal>> {
    if ignores_sighup() {
        return Ok(None);
    }
    signal(SignalKind::hangup()).map(Some)
}

/// Whether the process was started with SIGHUP ignored.
fn ignores_sighup() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|signals| u64::from_str_radix(signals.trim(), 16).ok());
    // SIGHUP is number 1, the lowest bit.
    ignored.is_some_and(|signals| signals & 1 == 1)
}

/// Waits for the signal, or forever if there is none.
pub async fn receive(signal: Option<&mut Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => pending().await,
    }
}
