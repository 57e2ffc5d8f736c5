//! A load balancer that resets the proxy's connections at random points, in the middle of
//! pipelines.

use std::{
    env,
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use trellis_testkit::{
    process::{Nodes, Timers},
    stats,
};
use trellis_wire::beanstalk::Reply;

use super::*;

const ROUNDS: u64 = 8;
const PIPELINE: u64 = 150;

/// Relays each connection to a random node, and closes it after a random number of bytes in either
/// direction.
pub(super) fn start_balancer(nodes: Vec<SocketAddr>, seed: u64) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let mut random = StdRng::seed_from_u64(seed);
    thread::spawn(move || {
        for proxy in listener.incoming().flatten() {
            let Ok(node) = TcpStream::connect(nodes[random.random_range(..nodes.len())]) else {
                continue;
            };
            for (from, to, bytes_max) in [(&proxy, &node, 12_000), (&node, &proxy, 3_000)] {
                let limit = random.random_range(0..bytes_max);
                let [from, to] = [from, to].map(|stream| stream.try_clone().expect("a descriptor"));
                thread::spawn(move || copy_at_most(from, to, limit));
            }
        }
    });
    address
}

fn copy_at_most(from: TcpStream, mut to: TcpStream, limit: u64) {
    to.set_nodelay(true).expect("a socket");
    let (mut limited, mut buffer) = ((&from).take(limit), [0; 4_096]);
    while let Ok(count @ 1..) = limited.read(&mut buffer)
        && to.write_all(&buffer[..count]).is_ok()
    {}
    for stream in [&from, &to] {
        // The thread of the other direction may have done this already.
        let _ = stream.shutdown(Shutdown::Both);
    }
}

/// Sends all requests before it reads their replies.
fn pipeline(
    client: &mut Client,
    requests: impl Iterator<Item = Request>,
) -> std::io::Result<Vec<Reply>> {
    let sent: Vec<()> = requests
        .map(|request| client.send(&request))
        .collect::<Result<_, _>>()?;
    sent.iter().map(|()| client.receive()).collect()
}

#[test]
fn every_pipelined_command_takes_effect_once_and_gets_its_reply() {
    let seed = env::var("SEED").map_or(1, |seed| seed.parse().expect("a number"));
    println!("set SEED={seed} to repeat the resets");
    let nodes = Nodes::start_with_timers(3, Timers::Tolerant);
    let balancer = start_balancer((0..3).map(|node| nodes.address(node)).collect(), seed);
    let proxy = start_proxy([balancer], &[]);
    let mut client = client(proxy.address, "mail");
    let mut run = |requests: &dyn Fn(JobId) -> Vec<Request>,
                   replies: &dyn Fn(JobId) -> Vec<Reply>,
                   jobs: &[JobId]| {
        let received = pipeline(&mut client, jobs.iter().copied().flat_map(requests));
        let received = received.unwrap_or_else(|error| panic!("{error}\n{}", proxy.log()));
        assert_eq!(
            received,
            jobs.iter().copied().flat_map(replies).collect::<Vec<_>>()
        );
    };
    for round in 0..ROUNDS {
        let jobs: Vec<_> = (1..=PIPELINE)
            .map(|index| JobId(round * PIPELINE + index))
            .collect();
        let (worked, deleted) = jobs.split_at(20);
        run(
            &|job| vec![put(&job.to_string())],
            &|job| vec![Reply::Inserted(job)],
            &jobs,
        );
        run(
            &|job| {
                vec![
                    Request::Reserve,
                    Request::Touch(job),
                    Request::Peek(job),
                    Request::Delete(job),
                ]
            },
            &|job| {
                let body = bytes::Bytes::from(job.to_string());
                vec![
                    Reply::Reserved {
                        job,
                        body: body.clone(),
                    },
                    Reply::Touched,
                    Reply::Found { job, body },
                    Reply::Deleted,
                ]
            },
            worked,
        );
        run(
            &|job| vec![Request::Delete(job); 2],
            &|_| vec![Reply::Deleted, Reply::NotFound],
            deleted,
        );
    }
    let stats = stats(nodes.address(0)).expect("statistics");
    assert_eq!(stats["total-jobs"], (ROUNDS * PIPELINE).to_string());
    assert!(proxy.metric("moved_sessions_total") >= ROUNDS);
}
