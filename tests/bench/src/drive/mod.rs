//! The load driver, which runs one load and measures it.
//!
//! The connections are divided among a few threads. Each thread runs its own epoll loop and keeps
//! its own [`Tally`], and the tallies are merged at the end. An `Actor` decides which beanstalkd
//! requests a client sends, and a `Codec` translates them into the server's protocol. etcd needs
//! gRPC, so it has a separate driver, [`EtcdThread`].
//!
//! In a *closed loop*, a client starts an operation when an earlier one finishes. In an *open
//! loop*, operations are due at a fixed rate, however slowly the server replies.
//!
//! A run has three phases: a warm-up, the measured period, and a wait for the operations that are
//! still in flight. Failures count in all three.

mod actor;
mod codec;
mod connection;
mod etcd;
mod pacer;
mod tally;
mod thread;
mod timing;

use std::net::SocketAddr;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use trellis_types::{Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use crate::measurement::{Latency, RunResult, cpu_seconds, load_average, rss_bytes};
use crate::plan::{Mix, Plan};
use crate::thread_usage::ThreadUsage;
pub(crate) use codec::{Protocol, SQS_BATCH_MAX, send_body};
use etcd::EtcdThread;
use tally::Tally;
use thread::DriverThread;
pub(crate) use thread::random_body;
use timing::{Timing, nanos};

/// The driver of one thread.
enum Driver {
    Sockets(DriverThread),
    Etcd(EtcdThread),
}

/// Opens the connections, runs the load, and merges the results of all threads.
pub(crate) fn run(plan: &Plan) -> anyhow::Result<RunResult> {
    let load = &plan.load;
    let load_average = load_average();
    let timing = Timing {
        measure_start: nanos(plan.warm_up()),
        measure_end: nanos(plan.warm_up() + plan.measured_duration()),
        timeout: nanos(Duration::from_secs_f64(load.timeout)),
    };

    // The ID makes the generated tube and key names unique, so that jobs left by an earlier run do
    // not interfere.
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let run_id = format!("{:x}", since_epoch.as_micros());
    let mut threads = Vec::new();
    for index in 0..load.threads {
        threads.push(match load.protocol {
            Protocol::Etcd => Driver::Etcd(EtcdThread::connect(plan, &run_id, index, timing)?),
            _ => Driver::Sockets(DriverThread::connect(plan, &run_id, index, timing)?),
        });
    }

    // All connections are open. The threads start together, and this thread samples the servers'
    // CPU and memory usage.
    let barrier = Arc::new(Barrier::new(load.threads + 1));
    let join_handles: Vec<_> = threads
        .into_iter()
        .map(|thread| {
            let barrier = Arc::clone(&barrier);
            std::thread::spawn(move || {
                barrier.wait();
                match thread {
                    Driver::Sockets(thread) => thread.run(),
                    Driver::Etcd(thread) => thread.run(),
                }
            })
        })
        .collect();
    barrier.wait();
    let start = Instant::now();
    sleep_until(start + plan.warm_up());
    let cpu_before = server_cpu_seconds(&plan.watched_pids);
    let threads_before = ThreadUsage::read(&plan.watched_pids);
    sleep_until(start + plan.warm_up() + plan.measured_duration());
    let cpu_after = server_cpu_seconds(&plan.watched_pids);
    let threads_after = ThreadUsage::read(&plan.watched_pids);
    let rss: Option<u64> = plan.watched_pids.iter().map(|pid| rss_bytes(*pid)).sum();

    let mut total = Tally::new();
    let mut own_cpu_by_thread = Vec::new();
    for thread in join_handles {
        let Ok(tally) = thread.join() else {
            bail!("a load generator thread panicked")
        };
        let tally = tally.context("a load generator thread failed")?;
        own_cpu_by_thread.push(tally.cpu.as_secs_f64() / load.seconds);
        total.merge(&tally);
    }

    let cores: Option<Vec<f64>> = cpu_before.zip(cpu_after).map(|(before, after)| {
        let used = after.iter().zip(before);
        used.map(|(after, before)| (after - before) / load.seconds)
            .collect()
    });
    let operations = total.operations * load.batch as u64;
    let seconds = load.seconds + total.overtime.as_secs_f64();
    Ok(RunResult {
        targets: plan.targets.iter().map(ToString::to_string).collect(),
        mix: load.mix,
        connections: load.connections * if load.mix == Mix::Delivery { 2 } else { 1 },
        depth: load.depth,
        body_bytes: load.body_bytes,
        tubes: if load.mix == Mix::Delivery {
            load.connections
        } else {
            load.tubes
        },
        rate: load.rate,
        warm_up_seconds: load.warm_up,
        seconds,
        operations,
        per_second: operations as f64 / seconds,
        failed: total.failed,
        failures: total.failures,
        latency: total
            .latencies
            .iter()
            .map(|(step, histogram)| (step.name(), Latency::from_histogram(histogram)))
            .collect(),
        own_cpu_by_thread,
        server_cpu_cores: cores.as_ref().map(|cores| cores.iter().sum()),
        busiest_cpu_cores: cores.and_then(|cores| cores.into_iter().reduce(f64::max)),
        server_thread_sleeps: threads_before
            .zip(threads_after)
            .map(|(before, after)| after.since(&before).sleeps),
        server_rss_bytes: rss.filter(|_| !plan.watched_pids.is_empty()),
        load_average,
    })
}

/// Checks that a server accepts a put. `timeout` applies to connecting and to each read, or for
/// etcd to the put and delete together.
///
/// The test job is deleted again only with the beanstalkd protocol and etcd.
pub(crate) fn check_serving(
    target: SocketAddr,
    protocol: Protocol,
    timeout: Duration,
) -> anyhow::Result<()> {
    if protocol == Protocol::Etcd {
        return etcd::check_serving(target, timeout);
    }
    let options = codec::CodecOptions {
        creates_tube: true,
        ..Default::default()
    };
    let codec = codec::new_codec(protocol, options).context("this protocol has no codec")?;
    let tube = TubeName::parse(b"bench-proof")?;
    let mut connection =
        connection::Connection::open(target, codec, &[Request::Use(tube)], timeout)?;
    let put = Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Bytes::from_static(b"proof"),
    };
    let job = match connection.round_trip(&put)? {
        Reply::Inserted(job) => job,
        other => bail!("a put is answered with {other:?}"),
    };
    if protocol == Protocol::Beanstalk {
        let deleted = connection.round_trip(&Request::Delete(job))?;
        ensure!(
            deleted == Reply::Deleted,
            "a delete is answered with {deleted:?}"
        );
    }
    Ok(())
}

fn sleep_until(deadline: Instant) {
    std::thread::sleep(deadline.saturating_duration_since(Instant::now()));
}

/// Returns the CPU time that each process has used, or `None` if `pids` is empty or a process no
/// longer exists.
fn server_cpu_seconds(pids: &[u32]) -> Option<Vec<f64>> {
    if pids.is_empty() {
        return None;
    }
    pids.iter().map(|pid| cpu_seconds(*pid)).collect()
}
