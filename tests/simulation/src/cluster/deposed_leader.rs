//! Tests for stale reads when a follower requests a read index from a leader that has been replaced
//! without noticing.
//!
//! A leader may count such a request as confirmation that it still leads, but only if the follower
//! has not voted in a later term (ADR 0027). Random faults rarely test this, because a replaced
//! leader steps down within a second. This script creates the case before other load starts, and
//! the history checker verifies the reads.

use tokio::task::JoinHandle;
use trellis_checker::{
    history::{Body, Call, FaultStage, Reply},
    workload::Profile,
};
use trellis_testkit::recording::request_once;
use trellis_types::{JobId, Priority, Seconds};

use super::{fault::Fault, net::LinkQuality, world::World};

/// This many reads all start at once, and a single further one waits and joins the first retry.
const STUCK_READS: u32 = 9;
/// The first client number. Even ones do not use the proxy.
const FIRST_CLIENT: u32 = 1_000;
/// The follower's first request for a read index times out after a second. These times are counted
/// from that request.
const TRANSFER_AT_MS: u64 = 700;
const RETRY_AT_MS: u64 = 1_000;
const END_AT_MS: u64 = 1_400;

pub(super) fn run(world: &mut World) {
    // The nodes' first entries and reports must have passed.
    world.run_until(2_000, |_| false);
    let old = world.leader().unwrap_or(0);
    let count = world.hosts.len();
    let (new, follower) = ((old + 1) % count, (old + 2) % count);
    let [old_id, new_id, follower_id] = [old, new, follower].map(|index| world.hosts[index].id);
    // List the links to cut, so that the old leader does not learn of the new leader's election.
    let mut cuts = vec![(new_id, old_id)];
    if count == 5 {
        // With five nodes, `voter_id` votes for the new leader and `loyal_id` stays with the old
        // one. Each leader then needs the fifth node, which serves the reads, for a majority.
        let [voter_id, loyal_id] = [3, 4].map(|offset| world.hosts[(old + offset) % count].id);
        cuts.extend([(voter_id, old_id), (new_id, loyal_id)]);
    }
    let record = |world: &World, stage| {
        let number = Fault::OneWay.number();
        let hosts: Vec<_> = (0..count).map(|offset| (old + offset) % count).collect();
        world.record_fault(
            number,
            "deposed leader",
            &hosts,
            stage,
            stage == FaultStage::Begin,
        );
    };
    let delay = |world: &World, from, to, base_ms| {
        let quality = LinkQuality {
            base_ms,
            ..LinkQuality::default()
        };
        world.net.set_quality(from, to, quality);
    };
    let start = world.now;
    let run_to = |world: &mut World, ms| (world.now..start + ms).for_each(|_| world.tick());

    record(world, FaultStage::Begin);
    // Later packets queue behind the first request, which arrives just after its timeout.
    delay(world, follower_id, old_id, RETRY_AT_MS + 5);
    for client in 0..STUCK_READS {
        request(world, client, follower, Call::Peek { job: JobId(1) });
    }
    run_to(world, 20);
    delay(world, follower_id, old_id, 1);
    run_to(world, TRANSFER_AT_MS);

    // Change the leader with a transfer, during which the old leader sends no heartbeats. Replies
    // to heartbeats would tell it that it has been replaced.
    let name = world.hosts[new].name.clone();
    world.hosts[old].spawn(|node| async move {
        drop(node.cluster().transfer_leader(Some(&name)).await);
    });
    for (from, to) in &cuts {
        world.net.cut(*from, *to);
    }
    world.run_until(100, |world| world.leader() == Some(new));
    // The client thus has its reply before the follower could learn that the put is committed.
    delay(world, new_id, follower_id, 10);
    let put = Call::Put {
        tube: Profile::paced_tube(),
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Body::generate("deposed", 16),
    };
    let inserted = request(world, STUCK_READS, new, put);
    while !inserted.is_finished() && world.now < start + RETRY_AT_MS {
        world.tick();
    }

    world.net.cut(new_id, follower_id);
    let reply = world.join(0, inserted).flatten();
    let is_unaware = (world.hosts[old].status()).is_some_and(|status| status.role == "leader");
    match reply {
        Some(Reply::Inserted { job }) if is_unaware => {
            request(world, STUCK_READS + 1, follower, Call::Peek { job });
        }
        _ => (world.violations).push(format!(
            "no write passed the old leader unnoticed: {reply:?}"
        )),
    }
    run_to(world, END_AT_MS);
    delay(world, new_id, follower_id, 1);
    world.net.heal(new_id, follower_id);
    for (from, to) in cuts {
        world.net.heal(from, to);
    }
    record(world, FaultStage::End);
    world.run_until(2_000, |_| false);
}

/// Starts a request on a new connection.
fn request(world: &World, client: u32, node: usize, call: Call) -> JoinHandle<Option<Reply>> {
    let clients = world.clients.clone();
    world.spawn_client(request_once(clients, FIRST_CLIENT + 2 * client, node, call))
}
