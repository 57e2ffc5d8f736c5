//! `trellis proxy`: what its clients see when nodes and connections fail, and how it is operated.

mod client_limits;
mod failover;
mod operation;
mod random;
mod resets;
pub(crate) mod teams;

use std::{fmt::Display, net::SocketAddr};

use trellis_testkit::{
    Client,
    process::{ProxyProcess, trellis_binary},
};
use trellis_types::{JobId, Priority, Seconds, TubeName};
use trellis_wire::beanstalk::Request;

fn start_proxy(nodes: impl IntoIterator<Item = impl Display>, flags: &[&str]) -> ProxyProcess {
    ProxyProcess::start(&trellis_binary().expect("a binary"), nodes, flags).expect("a proxy")
}

pub(crate) fn client(address: SocketAddr, tube: &str) -> Client {
    let tube = TubeName::parse(tube.as_bytes()).expect("a valid name");
    Client::for_tube(address, &tube).expect("a client")
}

pub(crate) fn put(body: &str) -> Request {
    Request::Put {
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(3_600),
        body: body.to_owned().into(),
    }
}

/// Returns a client that has put a job into `tube` and has reserved it.
fn busy_worker(address: SocketAddr, tube: &str) -> (Client, JobId) {
    let mut worker = client(address, tube);
    let job = put_and_reserve(&mut worker);
    (worker, job)
}

fn put_and_reserve(worker: &mut Client) -> JobId {
    let job = worker.put("job", 0).expect("a job");
    assert_eq!(
        worker.reserve(5).expect("a reply"),
        Some((job, "job".to_owned()))
    );
    job
}

/// Ends a session, and waits until the proxy has closed or kept its connection to the node.
fn quit(mut client: Client) {
    assert!(client.request(&Request::Quit).is_err());
}

fn job_stat(client: &mut Client, job: JobId, key: &str) -> String {
    let stats = client.statistics(&Request::StatsJob(job));
    stats.expect("the job's statistics")[key].clone()
}
