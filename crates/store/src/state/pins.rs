//! Finds job bodies for replies, and keeps them readable until they are sent.
//!
//! The state machine holds no bodies. A new body is first in the dirty set, then in a queued
//! window, and finally in RocksDB and, for a while, in the body cache.
//!
//! A reply *pins* its body, because the client may read slowly and the job may be deleted meanwhile
//! (design 10.6). There are two kinds of pin:
//!
//! - A [`MemoryPin`] holds the bytes. It is used if the body is small, and unwritten or cached.
//! - A [`DiskPin`] only increments a count in `PinCounts`, which postpones the deletion of the body
//!   from RocksDB. The body is read when it is needed.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::RwLock;
use prometheus_client::metrics::gauge::Gauge;
use trellis_consensus::{BodySource, BodyStore, HistorySource, PinnedBody};
use trellis_queue::Machine;
use trellis_types::JobId;

use super::context::{StateContext, is_replacing};
use super::generation::Generation;
use super::history::StoredHistory;
use super::pin_counts::MEMORY_PIN_BYTES_MAX;

/// Gives the node access to the bodies and the message history of the stored state.
pub(super) struct RocksBodies {
    pub(super) context: Arc<StateContext>,
}

impl BodyStore for RocksBodies {
    fn has_backlog(&self) -> bool {
        self.context.has_backlog()
    }

    fn history(&self, machine: &Machine) -> Box<dyn HistorySource> {
        Box::new(StoredHistory::new(&self.context, machine))
    }

    fn pin_body(&self, job: JobId, bytes: u32) -> PinnedBody {
        if bytes == 0 {
            return PinnedBody::from_bytes(Bytes::new());
        }
        let metrics = &self.context.metrics;
        metrics.pinned_bytes.inc_by(i64::from(bytes));
        let gauge_guard = GaugeGuard {
            bytes,
            gauge: metrics.pinned_bytes.clone(),
        };
        // Read this before looking for the body, so that an install that starts afterwards is
        // detected.
        let install_phase = self.context.install_phase.load(Ordering::SeqCst);
        let body = body_in_memory(&self.context, job);
        if body.is_some() {
            metrics.body_hits.inc();
        }
        // A large body is pinned in RocksDB, even before it is written there, so that a client that
        // does not read cannot keep it in memory.
        match body.filter(|body| body.len() <= MEMORY_PIN_BYTES_MAX) {
            Some(body) => PinnedBody::from_source(
                bytes,
                MemoryPin {
                    body,
                    _gauge_guard: gauge_guard,
                },
            ),
            None => {
                self.context.pins.add(job);
                PinnedBody::from_source(
                    bytes,
                    DiskPin {
                        job,
                        context: self.context.clone(),
                        generation: self.context.generation(),
                        install_phase,
                        loaded_body: RwLock::new(None),
                        gauge_guard,
                    },
                )
            }
        }
    }
}

fn body_in_memory(context: &StateContext, job: JobId) -> Option<Bytes> {
    let unwritten = context.unwritten_body(job);
    unwritten.or_else(|| context.cache.get(job))
}

/// Subtracts a pin's bytes from the gauge when it is dropped.
struct GaugeGuard {
    bytes: u32,
    gauge: Gauge,
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.gauge.dec_by(i64::from(self.bytes));
    }
}

/// A pinned body that is held in memory.
struct MemoryPin {
    body: Bytes,
    _gauge_guard: GaugeGuard,
}

impl BodySource for MemoryPin {
    fn in_memory(&self) -> Option<Bytes> {
        Some(self.body.clone())
    }

    fn read(&self) -> io::Result<Bytes> {
        Ok(self.body.clone())
    }
}

/// A pinned body that stays in RocksDB until it is read.
struct DiskPin {
    job: JobId,
    context: Arc<StateContext>,
    /// The generation that was current when the body was pinned. Holding it keeps its files if a
    /// snapshot replaces it.
    generation: Arc<Generation>,
    /// The value of [`StateContext::install_phase`] when the body was pinned.
    install_phase: u64,
    loaded_body: RwLock<Option<Bytes>>,
    gauge_guard: GaugeGuard,
}

impl DiskPin {
    /// Whether a snapshot was installed while the body was pinned, or just before. The state
    /// machine that named the job may then not match `generation`, so a missing body is not damage.
    fn was_replaced(&self) -> bool {
        is_replacing(self.install_phase)
            || self.context.install_phase.load(Ordering::SeqCst) != self.install_phase
    }
}

impl BodySource for DiskPin {
    fn in_memory(&self) -> Option<Bytes> {
        let loaded = self.loaded_body.read().clone();
        loaded.or_else(|| body_in_memory(&self.context, self.job))
    }

    fn holds_memory(&self) -> bool {
        self.loaded_body.read().is_some()
    }

    fn read(&self) -> io::Result<Bytes> {
        if let Some(body) = self.in_memory() {
            return Ok(body);
        }
        self.context.metrics.body_reads.inc();
        let stored = self.generation.body(self.job);
        if let Ok(stored) = &stored
            && stored.as_ref().map(Bytes::len) != Some(self.gauge_guard.bytes as usize)
            && self.was_replaced()
        {
            return Err(io::Error::other(format!(
                "job {} is not in the snapshot that was installed in the meantime",
                self.job
            )));
        }
        if matches!(&stored, Ok(Some(body)) if body.is_empty()) {
            return Err(crate::error::discarded_body(self.job));
        }
        let body = stored.and_then(|body| match body {
            Some(body) if body.len() == self.gauge_guard.bytes as usize => Ok(body),
            Some(body) => Err(bad_body_error(
                self.job,
                format_args!("{} bytes long", body.len()),
            )),
            None => Err(bad_body_error(self.job, format_args!("missing"))),
        });
        match body {
            Ok(body) => {
                *self.loaded_body.write() = Some(body.clone());
                Ok(body)
            }
            Err(error) => Err(self
                .context
                .failure
                .stop_on_error("cannot read the state", &error)),
        }
    }
}

impl Drop for DiskPin {
    fn drop(&mut self) {
        self.context.pins.remove(self.job);
    }
}

fn bad_body_error(job: JobId, problem: std::fmt::Arguments<'_>) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the body of job {job} is {problem}"),
    )
}
