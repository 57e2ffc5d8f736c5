//! `listen_auth` fails closed while another shard cannot check a client's rights (ADR 0035), and
//! gives usable replies beside an older shard that can.

use std::{
    io::ErrorKind,
    net::SocketAddr,
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;
use trellis_testkit::{
    Client, Release,
    process::{Nodes, trellis_binary},
    user::user_at,
    wait_until,
};
use trellis_types::{JobId, Seconds, TubeName};
use trellis_wire::beanstalk::{Reply, Request};

use super::{
    mixed_groups::{api_address, start_old_groups, wait_for_links},
    wait_until_upgrade_is_reported,
};
use crate::proxy::{client, put, teams::restrict_loopback};

const OWN: &str = "g1.shop";
const FOREIGN: &str = "g1.billing";

mod release_7a32837 {
    use super::*;

    #[test]
    fn gives_a_restricted_client_nothing_until_its_upgrade_is_finished() {
        let [mut near, mut far] = start_old_groups(Release::V0_4);
        let apis = [&near, &far].map(api_address);
        restrict_loopback(&mut near, &["admin:g0.shop", "admin:g1.shop"]);
        replace_binary(&mut near);
        finish_upgrade(&near);
        wait_for_links(apis);
        let (home, owner) = (near.address(0), far.address(0));
        let [own, foreign] = [OWN, FOREIGN].map(|tube| {
            let job = client(owner, tube).put("secret", 0).expect("a job");
            (tube, job)
        });
        wait_until("rights at home", || client(home, "g0.shop").put("x", 0));

        // The old release ends the session.
        for outcome in try_commands(home, owner, &[own, foreign]) {
            let is_failure = matches!(
                outcome.1,
                None | Some(Reply::InternalError | Reply::TimedOut)
            );
            assert!(is_failure || is_refusal(&outcome), "{outcome:?}");
        }
        // Some libraries reconnect at once, and report no error.
        let start = Instant::now();
        try_command(home, OWN, Request::Delete(own.1));
        assert!(start.elapsed() >= Duration::from_secs(1), "a busy loop");
        wait_until("a log line", || {
            try_command(home, OWN, Request::Delete(own.1));
            let log = near.log(0);
            log.contains("lacks listen_auth").then_some(()).ok_or(log)
        });

        replace_binary(&mut far);
        wait_for_links(apis);
        wait_until("a refusal by the other shard", || {
            Client::connect(home)?.expect_reply(&Request::Peek(own.1), &Reply::NotFound)
        });
        let outcomes = try_commands(home, owner, &[own, foreign]);
        assert!(outcomes.iter().all(is_refusal), "{outcomes:#?}");

        finish_upgrade(&far);
        wait_until("rights in the other shard", || {
            Client::connect(home)?.expect_reply(&Request::Delete(own.1), &Reply::Deleted)
        });
        let outcomes = try_commands(home, owner, &[foreign]);
        assert!(outcomes.iter().all(is_refusal), "{outcomes:#?}");
    }
}

mod release_fbe9db4 {
    use super::*;

    #[test]
    fn in_another_shard_hides_neither_default_nor_a_skipped_tube() {
        check_replies_beside(Release::V0_7);
    }
}

mod release_ce5ddb2 {
    use super::*;

    #[test]
    fn in_another_shard_hides_neither_default_nor_a_skipped_tube() {
        check_replies_beside(Release::V0_6);
    }
}

mod release_0a92129 {
    use super::*;

    #[test]
    fn in_another_shard_hides_neither_default_nor_a_skipped_tube() {
        check_replies_beside(Release::V0_5);
    }
}

fn check_replies_beside(release: Release) {
    // The old shard owns `default`, and the tubes that the client may not watch.
    let [old, mut new] = start_old_groups(release);
    let apis = [&old, &new].map(api_address);
    restrict_loopback(&mut new, &["admin:g1.shop"]);
    replace_binary(&mut new);
    wait_for_links(apis);
    Client::connect(old.address(0))
        .expect("a connection")
        .put("secret", 0)
        .expect("a job");

    let mut team = Client::connect(new.address(0)).expect("a connection");
    team.expect_reply(&Request::ListTubes, &Reply::Ok("---\n- default\n".into()))
        .expect("a list");
    let stats = team.statistics(&Request::StatsTube(tube("default")));
    assert_eq!(stats.expect("statistics")["current-jobs-ready"], "0");

    let skipped = ["g0.first", "g0.second", "g0.third"];
    for name in skipped {
        team.request(&Request::Watch(tube(name))).expect("a reply");
    }
    wait_until("every skipped tube in the log", || {
        let log = new.log(0);
        let is_complete = skipped
            .iter()
            .all(|name| log.contains(&format!("consume:{name}")));
        is_complete.then_some(()).ok_or(log)
    });
}

fn replace_binary(shard: &mut Nodes) {
    assert!(shard.stop(0).success(), "{}", shard.log(0));
    shard.launch(0).binary = trellis_binary().expect("a binary");
    shard.start_all();
}

fn finish_upgrade(shard: &Nodes) {
    wait_until_upgrade_is_reported(shard);
    user_at(shard.admin_address(0)).expect_ok("POST", "/upgrade/finish", Value::Null);
}

/// A command and its reply, which is `None` if the node closed the connection.
type Outcome = (Request, Option<Reply>);

fn is_refusal(outcome: &Outcome) -> bool {
    match outcome {
        (Request::ListTubes, Some(Reply::Ok(list))) => {
            !String::from_utf8_lossy(list).contains(FOREIGN)
        }
        (_, reply) => matches!(reply, Some(Reply::NotFound | Reply::UnknownCommand)),
    }
}

/// Tries commands on each tube and its only job through `home`, and checks at `owner` that they had
/// no effect. They run concurrently, because some refusals are delayed.
fn try_commands(home: SocketAddr, owner: SocketAddr, targets: &[(&str, JobId)]) -> Vec<Outcome> {
    let outcomes = thread::scope(|scope| {
        let mut attempts = Vec::new();
        for &(name, job) in targets {
            let requests = [
                put("x"),
                Request::ReserveWithTimeout(Seconds(0)),
                Request::ReserveJob(job),
                Request::Delete(job),
                Request::Peek(job),
                Request::StatsJob(job),
                Request::PeekReady,
                Request::StatsTube(tube(name)),
                Request::PauseTube {
                    tube: tube(name),
                    delay: Seconds(3_600),
                },
                Request::ListTubes,
            ];
            attempts.extend(
                requests.map(|request| scope.spawn(move || try_command(home, name, request))),
            );
        }
        attempts
            .into_iter()
            .map(|attempt| attempt.join().expect("an outcome"))
            .collect()
    });
    let mut owner = Client::connect(owner).expect("a connection");
    for &(name, job) in targets {
        let job = owner.statistics(&Request::StatsJob(job)).expect("the job");
        let tube = owner
            .statistics(&Request::StatsTube(tube(name)))
            .expect("the tube");
        assert_eq!(
            [&job["reserves"], &tube["total-jobs"], &tube["pause"]],
            ["0", "1", "0"],
            "{name}: {outcomes:#?}"
        );
    }
    outcomes
}

fn try_command(home: SocketAddr, name: &str, request: Request) -> Outcome {
    // Beside the old release, `use` already closes the connection, so other commands go without it.
    let connection = match request {
        Request::Put { .. } | Request::ReserveWithTimeout(_) | Request::PeekReady => {
            Client::for_tube(home, &tube(name))
        }
        _ => Client::connect(home),
    };
    let reply = connection.and_then(|mut client| client.request(&request));
    match reply.map_err(|error| error.kind()) {
        Ok(reply) => (request, Some(reply)),
        Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => (request, None),
        Err(error) => panic!("{name}: {request:?}: {error}"),
    }
}

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid name")
}
