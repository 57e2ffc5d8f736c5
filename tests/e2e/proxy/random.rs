//! Sends random commands through the proxy to a failing cluster, and directly to a healthy node.
//! The replies must be the same.

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use trellis_testkit::process::{Nodes, Timers};
use trellis_wire::beanstalk::Reply;

use super::{resets::start_balancer, *};

const SESSIONS: u32 = 24;
const PIPELINES_PER_SESSION: u32 = 20;

fn random_request(random: &mut StdRng, last_job: JobId) -> Request {
    let name = ["default", "a", "b", "c"][random.random_range(..4_usize)];
    let tube = TubeName::parse(name.as_bytes()).expect("a valid name");
    let job = JobId(last_job.0.saturating_sub(random.random_range(0..2)));
    match random.random_range(0..22) {
        0..3 => Request::Use(tube),
        3..7 => Request::Watch(tube),
        7..11 => Request::Ignore(tube),
        11..13 => Request::ListTubesWatched,
        13 => Request::ListTubeUsed,
        14..16 => put(name),
        16..18 => Request::ReserveWithTimeout(Seconds(0)),
        18 => Request::Delete(job),
        19 => Request::Touch(job),
        20 => Request::Release {
            job,
            priority: Priority(1),
            delay: Seconds(0),
        },
        _ => Request::PeekReady,
    }
}

#[test]
fn random_commands_get_the_same_replies_through_failovers_as_directly() {
    let seed: u64 = std::env::var("SEED").map_or(1, |seed| seed.parse().expect("a number"));
    println!("set SEED={seed} to repeat the commands");
    let mut random = StdRng::seed_from_u64(seed);
    let reference = Nodes::start_with_timers(1, Timers::Tolerant);
    let mut nodes = Nodes::start(3);
    let balancer = start_balancer((0..3).map(|node| nodes.address(node)).collect(), seed);
    let proxy = start_proxy([balancer], &["--outage-timeout", "20"]);
    let mut last_job = JobId(1);
    for session in 0..SESSIONS {
        let mut direct = Client::connect(reference.address(0)).expect("a connection");
        let mut proxied = Client::connect(proxy.address).expect("a connection");
        let mut reserved = Vec::new();
        let kill_at = random.random_range(0..PIPELINES_PER_SESSION);
        for pipeline in 0..PIPELINES_PER_SESSION {
            let requests: Vec<_> = (0..random.random_range(1..6_usize))
                .map(|_| random_request(&mut random, last_job))
                .collect();
            let victim = (session % 8 == 4 && pipeline == kill_at).then(|| nodes.leader());
            for request in &requests {
                proxied.send(request).expect("sent");
            }
            if let Some(node) = victim {
                nodes.kill(node);
            }
            for request in &requests {
                let expected = direct.request(request).expect("a reply");
                let reply = proxied
                    .receive()
                    .unwrap_or_else(|error| panic!("{error}\n{}", proxy.log()));
                assert_eq!(reply, expected, "{request:?} in session {session}");
                if let Reply::Reserved { job, .. } = reply {
                    reserved.push(job);
                    last_job = job;
                }
            }
            if let Some(node) = victim {
                nodes.start_node(node);
                nodes.wait_until_ready();
            }
        }
        // If a reset lost the `quit`, these jobs would stay reserved for a while.
        for request in reserved.into_iter().map(Request::Delete) {
            let expected = direct.request(&request).expect("a reply");
            proxied
                .expect_reply(&request, &expected)
                .expect("the same reply");
        }
        quit(proxied);
    }
    for name in ["moved_sessions", "reused_connections", "early_replies"] {
        assert!(proxy.metric(&format!("{name}_total")) > 0, "no {name}");
    }
}
