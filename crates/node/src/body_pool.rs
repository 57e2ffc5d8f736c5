//! The memory for the bodies that enter a node on any port (ADR 0039).
//!
//! A frontend reads a body only with a [`Permit`] for its whole size, and attaches the permit to
//! the bytes. The permit returns when the request is answered, wherever it has waited.

use std::{future::pending, hash::Hash, sync::OnceLock, time::Duration};

use bytes::Bytes;
use prometheus_client::metrics::counter::Counter;
use tokio::{
    sync::{Mutex, Notify},
    time::sleep,
};
use trellis_limits::{Budget, ClientLog, Permit};
use trellis_types::{GroupId, limits};
use trellis_wire::beanstalk::ProtocolError;

use crate::{NodeMetrics, NodeSettings};

/// How often memory is measured while bodies wait.
const SHORTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The copies of a body that exist before the log can apply backpressure.
const EARLY_COPIES: usize = 3;

/// Reports on a node's real memory. A node without a probe, as in the simulation, has ample memory.
pub trait MemoryProbe: Send + Sync {
    /// Whether the heap and the socket buffers would be close to the limit with `extra_bytes` more.
    fn is_short(&self, extra_bytes: usize) -> bool;

    /// The memory that the smallest member has beside the counted state. This may lock the state
    /// machine.
    fn spare_bytes(&self) -> usize;
}

/// Why a body got no permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BodyRefusal {
    #[error("earlier bodies were not stored in time")]
    Timeout,
    #[error("this node is short of memory")]
    LowMemory,
    #[error("the body is too large for the free memory of the smallest node")]
    TooLarge,
}

impl From<BodyRefusal> for ProtocolError {
    fn from(refusal: BodyRefusal) -> Self {
        match refusal {
            BodyRefusal::Timeout | BodyRefusal::LowMemory => Self::Draining,
            BodyRefusal::TooLarge => Self::OutOfMemory,
        }
    }
}

/// The group that a session's puts go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PutTarget {
    Local,
    Remote(GroupId),
    /// The used tube is being reassigned.
    Moving,
}

/// Grants permits for bodies, and decides when to refuse one.
pub struct BodyPool {
    bytes: usize,
    wait_max: Duration,
    ordinary: Budget,
    /// A large body could take a whole share, so these use the memory that the state leaves free.
    large: Budget,
    probe: OnceLock<Box<dyn MemoryProbe>>,
    /// Held by the one waiter that measures memory for all.
    monitor: Mutex<()>,
    shortage: Notify,
    /// Indexed by [`BodyRefusal`].
    refusals: [Counter; 3],
    log: ClientLog,
}

impl BodyPool {
    pub fn new(settings: &NodeSettings, metrics: &NodeMetrics) -> Self {
        let bytes = settings.body_pool_bytes;
        Self {
            bytes,
            wait_max: settings.commit_timeout,
            ordinary: Budget::dynamic(bytes, metrics.body_pool_used_bytes.clone()),
            large: Budget::dynamic(bytes, metrics.body_pool_used_bytes.clone()),
            probe: OnceLock::new(),
            monitor: Mutex::new(()),
            shortage: Notify::new(),
            refusals: ["timeout", "low_memory", "too_large"].map(|reason| {
                Counter::clone(&metrics.bodies_refused.get_or_create(&[("reason", reason)]))
            }),
            log: ClientLog::for_commands("refusing puts and requests"),
        }
    }

    /// Only the first call has an effect.
    pub fn set_probe(&self, probe: Box<dyn MemoryProbe>) {
        self.probe.get_or_init(|| probe);
    }

    /// How long a put normally waits for its permit.
    pub fn wait_max(&self) -> Duration {
        self.wait_max
    }

    /// The budget for bodies of up to [`limits::ORDINARY_BODY_BYTES_MAX`].
    pub fn ordinary(&self) -> &Budget {
        &self.ordinary
    }

    /// Whether the measured memory is close to the limit.
    pub fn is_short(&self) -> bool {
        self.probe.get().is_some_and(|probe| probe.is_short(0))
    }

    /// Returns a permit if that needs no wait.
    pub fn try_reserve(&self, owner: &impl Hash, bytes: usize) -> Option<Permit> {
        self.budget_for(bytes).ok()?.try_reserve(owner, bytes)
    }

    /// Waits up to `limit` for a permit, unless memory is short.
    pub async fn reserve(
        &self,
        owner: &impl Hash,
        bytes: usize,
        limit: Duration,
    ) -> Result<Permit, BodyRefusal> {
        let budget = self.budget_for(bytes).map_err(|why| self.refuse(why))?;
        let permit = self
            .unless_short(budget.reserve(owner, bytes, limit))
            .await?;
        permit.ok_or_else(|| self.refuse(BodyRefusal::Timeout))
    }

    /// Lets an unread body wait for `event`. The body occupies a socket buffer meanwhile, so it is
    /// refused when memory is short.
    pub async fn unless_short<T>(&self, event: impl Future<Output = T>) -> Result<T, BodyRefusal> {
        tokio::select! {
            biased;
            result = event => return Ok(result),
            () = self.shortage.notified() => {}
            () = self.measure_until_short() => self.shortage.notify_waiters(),
        }
        Err(self.refuse(BodyRefusal::LowMemory))
    }

    /// Attaches a permit to a body that has arrived from another group.
    ///
    /// Waiting would free nothing, and would delay the workers on the same link. If no permit is
    /// free, the sender's own permit must therefore suffice, unless memory is short.
    pub(crate) fn admit_forwarded(&self, body: &mut Bytes) -> Result<(), BodyRefusal> {
        let budget = self
            .budget_for(body.len())
            .map_err(|why| self.refuse(why))?;
        match budget.try_reserve("other groups", body.len()) {
            Some(permit) => *body = permit.attach(std::mem::take(body)),
            None if self.is_short() => return Err(self.refuse(BodyRefusal::LowMemory)),
            None => {}
        }
        Ok(())
    }

    fn budget_for(&self, bytes: usize) -> Result<&Budget, BodyRefusal> {
        if bytes <= limits::ORDINARY_BODY_BYTES_MAX {
            return Ok(&self.ordinary);
        }
        if let Some(probe) = self.probe.get() {
            let total = self
                .bytes
                .max(probe.spare_bytes() / limits::LARGE_BODY_COPIES);
            if bytes > total.max(limits::FITTING_BODY_BYTES) {
                return Err(BodyRefusal::TooLarge);
            }
            if bytes > self.bytes && probe.is_short(EARLY_COPIES * bytes) {
                return Err(BodyRefusal::LowMemory);
            }
            self.large.set_total(total);
        }
        Ok(&self.large)
    }

    async fn measure_until_short(&self) {
        if self.probe.get().is_none() {
            pending::<()>().await;
        }
        if self.is_short() {
            return;
        }
        let _monitor = self.monitor.lock().await;
        while !self.is_short() {
            sleep(SHORTAGE_CHECK_INTERVAL).await;
        }
    }

    fn refuse(&self, refusal: BodyRefusal) -> BodyRefusal {
        self.refusals[refusal as usize].inc();
        self.log.record(&refusal);
        refusal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct NoMemory;

    impl MemoryProbe for NoMemory {
        fn is_short(&self, _: usize) -> bool {
            true
        }

        fn spare_bytes(&self) -> usize {
            0
        }
    }

    #[test]
    fn a_forwarded_body_is_refused_only_without_both_a_permit_and_memory() {
        let settings = NodeSettings {
            body_pool_bytes: 8,
            ..NodeSettings::default()
        };
        let pool = BodyPool::new(&settings, &NodeMetrics::default());
        let mut first = Bytes::from_static(b"body");
        let mut second = first.clone();
        assert_eq!(pool.admit_forwarded(&mut first), Ok(()));
        assert_eq!(pool.admit_forwarded(&mut second), Ok(()));
        pool.set_probe(Box::new(NoMemory));
        assert_eq!(
            pool.admit_forwarded(&mut second),
            Err(BodyRefusal::LowMemory)
        );
        drop(first);
        assert_eq!(pool.admit_forwarded(&mut second), Ok(()));
    }
}
