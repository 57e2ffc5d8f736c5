//! The server's two Tokio runtimes.
//!
//! A log entry passes through a dozen tasks in sequence. Moving them between threads costs more
//! than most of them do, so Raft, the peer connections and plain beanstalkd connections share one
//! thread, whatever the number of cores. The log, the state store and RocksDB have their own
//! threads.
//!
//! Work that can run in parallel gets a second runtime: the HTTP API, SQS, Adf, webhooks and
//! beanstalkd connections with TLS.

use std::{env, io, num::NonZero, panic::resume_unwind, sync::Arc, thread};

use futures::{future::BoxFuture, stream::BoxStream};
use tokio::{
    runtime::{Builder, Handle, Runtime},
    sync::mpsc,
};
use tokio_util::task::AbortOnDropHandle;
use trellis_node::{
    ForwardedCaller, ForwardedChunk, ForwardedRequest, PeerApi, WorkerDownstream, WorkerUpstream,
};

use crate::exit::{Exit, Failure};

/// Tokio's variable for the size of a runtime. Here it sets the size of the second one.
const THREADS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

pub(super) struct Runtimes {
    pub(super) consensus: Runtime,
    requests: Option<Runtime>,
}

impl Runtimes {
    pub(super) fn start() -> Result<Self, Failure> {
        let threads = configured_threads()?;
        let failure = |error: io::Error| Failure::new(Exit::System, error.to_string());
        let requests = (threads > 0).then(|| build("requests", threads));
        Ok(Self {
            consensus: build("trellis", 1).map_err(failure)?,
            requests: requests.transpose().map_err(failure)?,
        })
    }

    /// Returns the runtime for work that can run in parallel. If it is configured with 0 threads,
    /// this returns the consensus runtime instead.
    pub(super) fn requests(&self) -> Handle {
        let runtime = self.requests.as_ref().unwrap_or(&self.consensus);
        runtime.handle().clone()
    }

    /// Stops both runtimes without waiting for their tasks.
    pub(super) fn shutdown_background(self) {
        for runtime in self.requests.into_iter().chain([self.consensus]) {
            runtime.shutdown_background();
        }
    }
}

/// Returns the size of the second runtime, where 0 means that there is none. An empty variable
/// counts as unset.
pub(crate) fn configured_threads() -> Result<usize, Failure> {
    let Some(value) = env::var_os(THREADS_VARIABLE).filter(|value| !value.is_empty()) else {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        return Ok(request_threads(cores));
    };
    value.to_string_lossy().trim().parse().map_err(|_| {
        let reason = format!("{THREADS_VARIABLE} must be a number of threads, not {value:?}");
        Failure::new(Exit::Config, reason)
    })
}

/// Even one worker uses the multi-thread scheduler, which can move its tasks to another thread
/// during a long `apply`.
fn build(name: &str, threads: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .enable_all()
        .worker_threads(threads)
        .thread_name(name)
        .build()
}

/// Returns the default number of threads for requests. It is at least 1, so that requests do not
/// run on the consensus thread, where they could delay a heartbeat.
fn request_threads(cores: usize) -> usize {
    (cores / 2).max(1)
}

/// Makes `api` run on `runtime`. Requests from other groups arrive on peer connections, and would
/// otherwise be parsed and executed on the thread of consensus.
pub(super) fn run_on(runtime: Handle, api: Arc<dyn PeerApi>) -> Arc<dyn PeerApi> {
    Arc::new(SpawningApi { runtime, api })
}

struct SpawningApi {
    runtime: Handle,
    api: Arc<dyn PeerApi>,
}

impl SpawningApi {
    fn spawn<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        let task = AbortOnDropHandle::new(self.runtime.spawn(work));
        Box::pin(async move {
            match task.await {
                Ok(result) => result,
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                // The runtimes are shutting down.
                Err(_) => std::future::pending().await,
            }
        })
    }
}

impl PeerApi for SpawningApi {
    fn serve_request(&self, request: ForwardedRequest) -> BoxFuture<'static, ForwardedChunk> {
        self.spawn(self.api.serve_request(request))
    }

    fn serve_forwarded_worker(
        &self,
        caller: ForwardedCaller,
        from_worker: BoxStream<'static, WorkerUpstream>,
        to_worker: mpsc::Sender<WorkerDownstream>,
    ) -> BoxFuture<'static, ()> {
        self.spawn(
            self.api
                .serve_forwarded_worker(caller, from_worker, to_worker),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_machine_gets_a_second_runtime() {
        assert_eq!([1, 2, 3, 4, 64].map(request_threads), [1, 1, 1, 2, 32]);
    }
}
