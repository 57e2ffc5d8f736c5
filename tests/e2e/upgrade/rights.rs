//! `listen_auth` gives usable replies beside a shard of the previous release (ADR 0035).

use trellis_testkit::{
    Client, Release,
    process::{Nodes, trellis_binary},
    wait_until,
};
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use super::mixed_groups::{api_address, start_old_groups, wait_for_links};
use crate::proxy::teams::restrict_loopback;

mod release_ca49d8d6 {
    use super::*;

    #[test]
    fn in_another_shard_hides_neither_default_nor_a_skipped_tube() {
        check_replies_beside(Release::V0_9);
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

fn tube(name: &str) -> TubeName {
    TubeName::parse(name.as_bytes()).expect("a valid name")
}
