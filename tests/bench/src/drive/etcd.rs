//! The driver for etcd. gRPC needs HTTP/2, so this uses tonic instead of a codec on a plain socket.
//!
//! A put writes a new key, and a cycle writes a key and deletes it. Only closed loops are
//! supported.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant};
use std::{cell::RefCell, str::FromStr};

use anyhow::Context;
use bytes::Bytes;
use http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::tally::{Step, Tally};
use super::thread::{random_body, thread_cpu};
use super::timing::{Timing, nanos};
use crate::plan::{Mix, Plan};

/// The fields of `etcdserverpb.PutRequest` that the benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// `etcdserverpb.PutResponse`, whose fields the benchmark ignores.
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

/// An `etcdserverpb.DeleteRangeRequest` for a single key.
#[derive(Clone, PartialEq, prost::Message)]
struct DeleteRangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

/// The field of `etcdserverpb.DeleteRangeResponse` that the benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct DeleteRangeResponse {
    #[prost(int64, tag = "2")]
    deleted: i64,
}

/// One thread's share of the connections. Each connection is a separate gRPC channel.
#[derive(Debug)]
pub(super) struct EtcdThread {
    runtime: tokio::runtime::Runtime,
    channels: Vec<(usize, Channel)>,
    mix: Mix,
    depth: usize,
    body: Bytes,
    run_id: String,
    timing: Timing,
}

impl EtcdThread {
    /// Opens the connections of thread number `index`. All keys include `run_id`.
    pub(super) fn connect(
        plan: &Plan,
        run_id: &str,
        index: usize,
        timing: Timing,
    ) -> anyhow::Result<Self> {
        let load = &plan.load;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let mut channels = Vec::new();
        for number in (index..load.connections).step_by(load.threads) {
            let target = plan.targets[number % plan.targets.len()];
            channels.push((number, runtime.block_on(connect_channel(target))?));
        }
        Ok(Self {
            runtime,
            channels,
            mix: load.mix,
            depth: load.depth,
            body: random_body(load.body_bytes),
            run_id: run_id.to_owned(),
            timing,
        })
    }

    /// Runs `depth` clients on each channel, until the measured period is over and every client has
    /// finished.
    pub(super) fn run(self) -> anyhow::Result<Tally> {
        let start = Instant::now();
        let tally = Rc::new(RefCell::new(Tally::new()));
        let tasks = tokio::task::LocalSet::new();
        for (number, channel) in &self.channels {
            for slot in 0..self.depth {
                let client = EtcdClient {
                    grpc: tonic::client::Grpc::new(channel.clone()),
                    key_prefix: format!("bench-{}-{number}-{slot}-", self.run_id),
                    mix: self.mix,
                    body: self.body.clone(),
                    timing: self.timing,
                    start,
                    tally: Rc::clone(&tally),
                };
                tasks.spawn_local(client.run());
            }
        }
        let timing = self.timing;
        let cpu = tasks.spawn_local(async move {
            let wait_until = |offset: u64| {
                tokio::time::sleep_until((start + Duration::from_nanos(offset)).into())
            };
            wait_until(timing.measure_start).await;
            let before = thread_cpu();
            wait_until(timing.measure_end).await;
            thread_cpu().saturating_sub(before)
        });
        let cpu = self.runtime.block_on(async {
            tasks.await;
            cpu.await
        })?;
        drop(self.channels);
        let mut tally = Rc::try_unwrap(tally)
            .ok()
            .context("a client is still running")?
            .into_inner();
        tally.cpu = cpu;
        Ok(tally)
    }
}

async fn connect_channel(target: SocketAddr) -> anyhow::Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{target}"))?
        .tcp_nodelay(true)
        .connect_timeout(Duration::from_secs(10));
    endpoint
        .connect()
        .await
        .with_context(|| format!("can't connect to {target}"))
}

/// Checks that a member can put and delete a key within `timeout`, after connecting to it.
pub(super) fn check_serving(target: SocketAddr, timeout: Duration) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let timing = Timing {
        measure_start: 0,
        measure_end: 0,
        timeout: nanos(timeout),
    };
    runtime.block_on(async {
        let mut client = EtcdClient {
            grpc: tonic::client::Grpc::new(connect_channel(target).await?),
            key_prefix: String::new(),
            mix: Mix::Cycle,
            body: Bytes::from_static(b"proof"),
            timing,
            start: Instant::now(),
            tally: Rc::new(RefCell::new(Tally::new())),
        };
        let key = Bytes::from_static(b"bench-proof");
        tokio::time::timeout(timeout, client.run_operation(key)).await?
    })
}

/// A client with one operation in flight at a time. It stops at its first failure.
struct EtcdClient {
    grpc: tonic::client::Grpc<Channel>,
    key_prefix: String,
    mix: Mix,
    body: Bytes,
    timing: Timing,
    start: Instant,
    tally: Rc<RefCell<Tally>>,
}

impl EtcdClient {
    async fn run(mut self) {
        let mut number = 0u64;
        let timeout = Duration::from_nanos(self.timing.timeout);
        while nanos(self.start.elapsed()) < self.timing.measure_end {
            number += 1;
            let key = Bytes::from(format!("{}{number}", self.key_prefix));
            let result = tokio::time::timeout(timeout, self.run_operation(key)).await;
            let reason = match result {
                Ok(Ok(())) => continue,
                Ok(Err(error)) => format!("{error:#}"),
                Err(_) => format!("no reply came for {} s", timeout.as_secs()),
            };
            self.tally.borrow_mut().record_failure(|| reason);
            return;
        }
    }

    async fn run_operation(&mut self, key: Bytes) -> anyhow::Result<()> {
        let start = nanos(self.start.elapsed());
        let put = PutRequest {
            key: key.clone(),
            value: self.body.clone(),
        };
        let _: PutResponse = self.call("/etcdserverpb.KV/Put", put).await?;
        let mut now = self.record(Step::Put, start);
        if self.mix == Mix::Cycle {
            let response: DeleteRangeResponse = self
                .call("/etcdserverpb.KV/DeleteRange", DeleteRangeRequest { key })
                .await?;
            anyhow::ensure!(response.deleted == 1, "{} keys deleted", response.deleted);
            self.record(Step::Delete, now);
            now = self.record(Step::Cycle, start);
        }
        if self.is_measured(now) {
            self.tally.borrow_mut().operations += 1;
        }
        Ok(())
    }

    fn is_measured(&self, time: u64) -> bool {
        (self.timing.measure_start..self.timing.measure_end).contains(&time)
    }

    /// Records the latency of a step that ends now, if now is in the measured period. Returns the
    /// current time.
    fn record(&self, step: Step, step_start: u64) -> u64 {
        let now = nanos(self.start.elapsed());
        if self.is_measured(now) {
            self.tally.borrow_mut().record(step, now - step_start);
        }
        now
    }

    async fn call<Q, A>(&mut self, path: &str, request: Q) -> anyhow::Result<A>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        self.grpc.ready().await?;
        let path = PathAndQuery::from_str(path)?;
        let codec = ProstCodec::<Q, A>::default();
        let response = self
            .grpc
            .unary(tonic::Request::new(request), path, codec)
            .await?;
        Ok(response.into_inner())
    }
}
