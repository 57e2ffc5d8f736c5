//! Tests that take minutes, or need a lot of memory or an optimized server. Only `tests/run soak`
//! runs them; see `Cargo.toml`.

use std::{
    fs, io,
    net::{SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use trellis_testkit::{
    Client, Roles,
    admin::status,
    network::NamespaceCluster,
    process::{Cluster, FakeClock, Timers, trellis_binary},
    wait_until,
};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid name")
}

/// Checks the table in design 9 on a node that has lost its majority, and that the cluster recovers
/// afterwards.
#[test]
fn two_of_three_freeze_for_twenty_seconds() {
    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .start()
        .expect("a cluster");
    let roles = Roles::discover(&cluster);
    let address = cluster.address(roles.followers[0]);
    let frozen = [roles.leader, roles.followers[1]];

    let mut producer = Client::for_tube(address, &tube("jobs")).expect("a client");
    let jobs: Vec<_> = (0..50)
        .map(|n| producer.put(&n.to_string(), 0).expect("a put"))
        .collect();
    let mut waiter = Client::for_tube(address, &tube("quiet")).expect("a client");
    waiter.send(&Request::Reserve).expect("sent");
    let mut reader = Client::connect(address).expect("a client");
    let mut in_doubt_producer = Client::for_tube(address, &tube("doubtful")).expect("a client");
    wait_until("a waiting worker", || {
        let fields = reader.statistics(&Request::StatsTube(tube("quiet")))?;
        match fields["current-waiting"].as_str() {
            "1" => Ok(()),
            _ => Err(io::Error::other(format!("{fields:?}"))),
        }
    });

    for node in frozen {
        cluster.freeze(node).expect("the node was running");
    }
    let started_at = Instant::now();
    let put = Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Bytes::from_static(b"x"),
    };
    // The node has not noticed the failure yet. It forwards this put to the leader, so the outcome
    // is unknown.
    in_doubt_producer.send(&put).expect("sent");
    // After two seconds without a ping, the node closes its forward stream and considers the leader
    // lost. Later commands reach no leader.
    thread::sleep(Duration::from_millis(2300).saturating_sub(started_at.elapsed()));
    let admin = cluster.admin_address(roles.followers[0]);
    wait_until("the node to lose its leader", || {
        let fields = status(admin)?;
        if fields["leader"].is_null() {
            Ok(())
        } else {
            Err(io::Error::other(fields["leader"].to_string()))
        }
    });
    let sent_at = Instant::now();
    producer.send(&put).expect("sent");
    reader.send(&Request::Peek(JobId(1 << 40))).expect("sent");
    assert_eq!(reader.receive().expect("a response"), Reply::InternalError);
    assert_eq!(producer.receive().expect("a response"), Reply::Draining);
    let waited = sent_at.elapsed();
    assert_eq!(
        in_doubt_producer.receive().expect("a response"),
        Reply::InternalError
    );
    let closed = in_doubt_producer
        .receive()
        .expect_err("the connection closes after an unknown outcome");
    assert_eq!(closed.kind(), io::ErrorKind::UnexpectedEof);
    assert!(
        (4.5..6.0).contains(&waited.as_secs_f64()),
        "commit_timeout is 5 s: {waited:?}"
    );
    assert!(
        !waiter
            .reply_arrives_within(Duration::from_millis(50))
            .expect("a blocked reserve stays connected")
    );

    let fence_error = waiter.receive().expect_err("fenced at 0.8 of the lease");
    println!("fenced after {:.1?}: {fence_error}", started_at.elapsed());
    assert!(
        (7.0..12.0).contains(&started_at.elapsed().as_secs_f64()),
        "{:?}",
        started_at.elapsed()
    );
    wait_until(
        "the fenced node to refuse connections",
        || match TcpStream::connect(address) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
            other => Err(other),
        },
    );
    assert!(
        started_at.elapsed() < Duration::from_secs(15),
        "{:?}",
        started_at.elapsed()
    );

    thread::sleep(Duration::from_secs(20).saturating_sub(started_at.elapsed()));
    for node in frozen {
        cluster.thaw(node).expect("it exists");
    }
    for node in 0..3 {
        wait_until("the node to serve clients", || {
            let mut client = Client::for_tube(cluster.address(node), &tube("after"))?;
            client.put("again", 0)
        });
    }
    println!(
        "all nodes serve again {:.1?} after SIGCONT",
        started_at.elapsed() - Duration::from_secs(20)
    );
    let mut observer = Client::for_tube(address, &tube("doubtful")).expect("a client");
    let fields = observer
        .statistics(&Request::StatsTube(tube("doubtful")))
        .expect("statistics");
    println!(
        "puts with an unknown outcome that were applied: {}",
        fields["total-jobs"]
    );
    assert!(
        matches!(fields["total-jobs"].as_str(), "0" | "1"),
        "{fields:?}"
    );
    let mut worker = Client::for_tube(address, &tube("jobs")).expect("a client");
    for job in jobs {
        assert_eq!(
            worker
                .reserve(5)
                .expect("a reserve")
                .map(|reserved| reserved.0),
            Some(job)
        );
    }
    assert_eq!(
        worker.reserve(0).expect("a reserve"),
        None,
        "a refused put must not create a job"
    );
}

/// An idle cluster only exchanges pings and heartbeats.
#[test]
fn an_idle_cluster_uses_little_cpu() {
    const SECONDS: u64 = 20;

    let cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .start()
        .expect("a cluster");
    let cpu_used = || -> f64 {
        (0..3)
            .map(|node| cpu_seconds(&cluster, node).expect("the node is running"))
            .sum()
    };
    // Let the startup work finish.
    thread::sleep(Duration::from_secs(5));
    let before = cpu_used();
    thread::sleep(Duration::from_secs(SECONDS));
    let share = (cpu_used() - before) / SECONDS as f64;
    println!(
        "three idle nodes use {:.1} % of a core together",
        100.0 * share
    );
    // The target is 2%. The bound is looser because other load on the machine makes context
    // switches more expensive.
    assert!(share < 0.05, "{share}");
}

fn cpu_seconds(cluster: &Cluster, node: u16) -> io::Result<f64> {
    let stat = fs::read_to_string(format!(
        "/proc/{}/stat",
        cluster.pid(node)?.as_raw_nonzero()
    ))?;
    let mut fields = stat
        .rsplit(')')
        .next()
        .unwrap_or_default()
        .split_whitespace()
        .skip(11);
    let mut ticks = || {
        fields
            .next()
            .and_then(|text| text.parse::<f64>().ok())
            .unwrap_or_default()
    };
    Ok((ticks() + ticks()) / rustix::param::clock_ticks_per_second() as f64)
}

/// Also prints the memory per job and the time that the restart takes.
#[test]
fn a_million_jobs_survive_a_restart() {
    const JOBS: usize = 1_000_000;
    const CLIENTS: usize = 8;
    const PIPELINE_DEPTH: usize = 1000;

    let mut cluster = Cluster::builder()
        .timers(Timers::Production)
        .nodes(3)
        .start()
        .expect("a cluster");
    let memory = |cluster: &Cluster| -> Vec<u64> {
        (0..3)
            .map(|node| resident_bytes(cluster, node).expect("the node is running"))
            .collect()
    };
    let before = memory(&cluster);
    let started_at = Instant::now();
    let put_result = thread::scope(|scope| {
        let put = |client: usize| {
            let address = cluster.address((client % 3) as u16);
            scope.spawn(move || put_many(address, JOBS / CLIENTS, PIPELINE_DEPTH))
        };
        let clients: Vec<_> = (0..CLIENTS).map(put).collect();
        let results = clients.into_iter().map(|client| client.join());
        results
            .map(|result| result.expect("no panic"))
            .collect::<io::Result<Vec<()>>>()
    });
    if let Err(error) = put_result {
        panic!("a put failed: {error}; node logs:\n{}", cluster.log());
    }
    println!(
        "{JOBS} jobs of 256 bytes put in {:.1?}",
        started_at.elapsed()
    );
    for (node, (after, before)) in memory(&cluster).into_iter().zip(before).enumerate() {
        println!(
            "node {node}: {} bytes of memory per job",
            after.saturating_sub(before) / JOBS as u64
        );
    }

    let started_at = Instant::now();
    cluster.kill_all_and_restart().expect("the nodes restart");
    println!("the cluster is ready after {:.1?}", started_at.elapsed());
    for node in 0..3 {
        let mut client = Client::for_tube(cluster.address(node), &tube("many")).expect("a client");
        let stats = client
            .statistics(&Request::StatsTube(tube("many")))
            .expect("statistics");
        assert_eq!(stats["current-jobs-ready"], JOBS.to_string());
        let first = client.request(&Request::PeekReady).expect("a response");
        assert!(
            matches!(first, Reply::Found { job: JobId(1), .. }),
            "{first:?}"
        );
    }
    println!("all three nodes serve after {:.1?}", started_at.elapsed());
    for (node, after) in memory(&cluster).into_iter().enumerate() {
        println!(
            "node {node}: {} MiB of memory after the restart",
            after >> 20
        );
    }
}

fn put_many(address: SocketAddr, jobs: usize, pipeline_depth: usize) -> io::Result<()> {
    let mut client = Client::for_tube(address, &tube("many"))?;
    let body = Bytes::from(vec![b'x'; 256]);
    let put = Request::Put {
        priority: Priority(1024),
        delay: Seconds(0),
        ttr: Seconds(60),
        body,
    };
    for _ in 0..jobs / pipeline_depth {
        for _ in 0..pipeline_depth {
            client.send(&put)?;
        }
        for _ in 0..pipeline_depth {
            match client.receive()? {
                Reply::Inserted(_) => {}
                other => return Err(io::Error::other(format!("{other:?}"))),
            }
        }
    }
    Ok(())
}

fn resident_bytes(cluster: &Cluster, node: u16) -> io::Result<u64> {
    let status = fs::read_to_string(format!(
        "/proc/{}/status",
        cluster.pid(node)?.as_raw_nonzero()
    ))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|text| text.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.map(|kib| kib << 10)
        .ok_or_else(|| io::Error::other("no VmRSS"))
}

/// Checks P8: the leader's wall clock is set an hour ahead, an hour behind, and back to the true
/// time. Its monotonic clock is unaffected.
#[test]
fn a_wall_clock_step_neither_shortens_nor_extends_timers() {
    assert!(
        NamespaceCluster::is_supported(),
        "network namespaces require root"
    );
    let binary = trellis_binary().expect("the binary was built");
    let dir = tempfile::tempdir().expect("a directory");
    let clocks = [0, 1, 2]
        .map(|node| FakeClock::new(dir.path().join(format!("clock-{node}"))).expect("a clock"));
    let network =
        NamespaceCluster::start_with(&binary, 3, |node| clocks[usize::from(node)].env_variables())
            .expect("a cluster");
    let all: Vec<_> = (0..3u8)
        .map(|node| (u16::from(node), network.address(node)))
        .collect();
    let roles = Roles::discover_among(&all);
    let address = network.address(roles.followers[0] as u8);

    for step in [3600_i64, -3600, 0] {
        let name = step.abs();
        let timer = [
            PendingTimer::delay(address, &tube(&format!("delayed-{name}"))),
            PendingTimer::ttr(address, &tube(&format!("held-{name}"))),
            PendingTimer::pause(address, &tube(&format!("paused-{name}"))),
        ];
        clocks[usize::from(roles.leader)].set(step).expect("set");
        // Wait for all three timers concurrently.
        let waiters = timer.map(|timer| thread::spawn(move || timer.wait_for_expiry()));
        for waiter in waiters {
            let (kind, elapsed) = waiter.join().expect("no panic");
            println!("after a step of {step} s: a {kind} of four seconds took {elapsed:.2?}");
            assert!(
                (3.95..5.5).contains(&elapsed.as_secs_f64()),
                "after {step}: {kind} {elapsed:?}"
            );
        }
    }
}

/// A running four-second timer (a delay, TTR or pause), and a worker that reserves the job when the
/// timer expires.
struct PendingTimer {
    kind: &'static str,
    job: JobId,
    /// Taken just before the command that starts the timer is sent, so that a correct timer cannot
    /// appear to fire early.
    started_at: Instant,
    worker: Client,
    /// Keeps the connection with the reservation open, because closing it would release the job
    /// before its TTR expires.
    _holder: Option<Client>,
}

impl PendingTimer {
    const DURATION: Seconds = Seconds(4);

    fn new(kind: &'static str, job: JobId, started_at: Instant, worker: Client) -> Self {
        let _holder = None;
        Self {
            kind,
            job,
            started_at,
            worker,
            _holder,
        }
    }

    fn delay(address: SocketAddr, tube: &TubeName) -> Self {
        let mut worker = Client::for_tube(address, tube).expect("a client");
        let started_at = Instant::now();
        let job = worker.put("delayed", Self::DURATION.0).expect("a put");
        Self::new("delay", job, started_at, worker)
    }

    fn ttr(address: SocketAddr, tube: &TubeName) -> Self {
        let mut holder = Client::for_tube(address, tube).expect("a client");
        let worker = Client::for_tube(address, tube).expect("a client");
        let put = Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Self::DURATION,
            body: Bytes::from_static(b"held"),
        };
        let Reply::Inserted(job) = holder.request(&put).expect("a reply") else {
            panic!("a put was refused");
        };
        let started_at = Instant::now();
        let reserved_id = holder
            .reserve(1)
            .expect("a reserve")
            .map(|reserved| reserved.0);
        assert_eq!(reserved_id, Some(job));
        let mut timer = Self::new("time to run", job, started_at, worker);
        timer._holder = Some(holder);
        timer
    }

    fn pause(address: SocketAddr, tube: &TubeName) -> Self {
        let mut worker = Client::for_tube(address, tube).expect("a client");
        let job = worker.put("paused", 0).expect("a put");
        let started_at = Instant::now();
        let pause = Request::PauseTube {
            tube: tube.clone(),
            delay: Self::DURATION,
        };
        worker
            .expect_reply(&pause, &Reply::Paused)
            .expect("a pause");
        Self::new("pause", job, started_at, worker)
    }

    /// Waits for the job and deletes it. Returns the kind of timer and the elapsed time.
    fn wait_for_expiry(mut self) -> (&'static str, Duration) {
        let found = self
            .worker
            .reserve(20)
            .expect("a reserve")
            .map(|reserved| reserved.0);
        let elapsed = self.started_at.elapsed();
        assert_eq!(found, Some(self.job), "{}", self.kind);
        self.worker
            .expect_reply(&Request::Delete(self.job), &Reply::Deleted)
            .expect("a delete");
        (self.kind, elapsed)
    }
}

/// Each processor selects other CRC code in RocksDB, and must read what the others wrote. Only
/// optimized servers contain that choice (`crates/store/build`).
#[test]
#[cfg(target_arch = "x86_64")]
fn a_node_runs_on_processors_without_the_newer_instructions() {
    use trellis_testkit::{admin::http_request, process::Nodes};

    let mut nodes = Nodes::prepare(1, &trellis_binary().expect("the binary was built"));
    let sse_4_2 = "qemu64,+popcnt,+pni,+ssse3,+sse4.1,+sse4.2";
    let with_pclmul = format!("{sse_4_2},+pclmulqdq");
    // RocksDB uses PCLMULQDQ only for long inputs, so the body must not compress.
    let scrambled = (0..2_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let body: String = scrambled.map(|n| format!("{n:x}")).collect();
    for (stored, processor) in [&with_pclmul, sse_4_2, "qemu64", &with_pclmul]
        .iter()
        .enumerate()
    {
        nodes.launch(0).wrapper = ["qemu-x86_64", "-cpu", processor].map(String::from).into();
        nodes.start_all();
        let mut client = Client::for_tube(nodes.address(0), &tube("large")).expect("a client");
        for _ in 0..stored {
            let (_, found) = client.reserve(5).expect("a reserve").expect("a job");
            assert_eq!(found, body, "{processor}");
        }
        client.put(&body, 0).expect("a put");
        drop(client);
        let (admin, timeout) = (nodes.admin_address(0), Duration::from_secs(60));
        let snapshot = http_request(admin, "POST", "/v1/snapshot?wait=true", "", timeout);
        assert_eq!(snapshot.expect(processor).status, 200, "{}", nodes.log(0));
        assert!(nodes.stop(0).success(), "{processor}: {}", nodes.log(0));
    }
}
