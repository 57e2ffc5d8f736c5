//! A live import that meets a job which it cannot move, or an address that cannot take jobs.

use std::{net::TcpListener, thread};

use trellis_testkit::Client;
use trellis_types::{Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{attempts::put_ready_jobs, beanstalkd, from_to_args, join_args, run_import};

#[test]
fn no_job_of_a_paused_tube_overtakes_one_that_is_too_large() {
    let old = beanstalkd(&["-z", "100000"]);
    let new = beanstalkd(&[]);
    let mut client = Client::connect(old.address()).expect("the server is listening");
    put_ready_jobs(old.address(), 2);
    client.put(&"x".repeat(70_000), 0).expect("-z allows it");
    put_ready_jobs(old.address(), 2);
    let pause = Request::PauseTube {
        tube: TubeName::default_tube(),
        delay: Seconds(3_600),
    };
    client
        .expect_reply(&pause, &Reply::Paused)
        .expect("a pause");
    for moved in [2, 0] {
        let outcome = run_import(&join_args(&from_to_args(old.address(), new.address()), &[]));
        assert!(outcome.stderr.contains("job 3 of default"), "{outcome:?}");
        assert_eq!(outcome.report["moved"], moved);
    }
}

#[test]
fn an_address_that_accepts_connections_but_does_not_serve_is_passed_over() {
    let old = beanstalkd(&[]);
    let new = beanstalkd(&[]);
    put_ready_jobs(old.address(), 3);
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let broken = listener.local_addr().expect("an address");
    thread::spawn(move || listener.incoming().for_each(drop));
    let from = format!("{broken},{}", old.address());
    let to = format!("{broken},{}", new.address());
    let outcome = run_import(&["--from", &from, "--to", &to]);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
    assert_eq!(outcome.report["moved"], 3);
}
