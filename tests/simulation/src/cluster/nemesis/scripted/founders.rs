//! Tests that no second cluster serves beside the first.

use std::sync::Arc;

use rand::RngExt;
use trellis_checker::{
    history::{Body, Call, Reply},
    workload::Profile,
};
use trellis_cluster::Identity as _;
use trellis_consensus::Member;
use trellis_testkit::recording::request_once;
use trellis_types::{Priority, Seconds};

use super::{READY_TIMEOUT_MS, administer, three_node_world, wait_until_all_ready};
use crate::cluster::{host::address, world::World};

const FOUNDERS: [usize; 3] = [0, 1, 2];
const SURVIVORS: [usize; 2] = [3, 4];

/// Longer than a survivor's hello counts, so that each round needs new evidence.
const ROUND_MS: u64 = 7_000;

/// What happens to the survivors while the founders are empty.
#[derive(Clone, Copy, Debug)]
enum SurvivorFault {
    /// They keep running, without a leader.
    None,
    /// They restart, and wait for a majority in their handshake.
    Restart,
    /// They cannot call the founders, who must ask them instead.
    NoDns,
    /// They can call only a founder that does not initialize the cluster.
    Partition,
}

#[track_caller]
pub(super) fn wait_for(world: &mut World, condition: impl FnMut(&mut World) -> bool) {
    let holds = world.run_until(READY_TIMEOUT_MS, condition);
    assert!(holds, "{}", world.describe_nodes());
}

pub(super) fn accepts_put(world: &mut World, host: usize) -> bool {
    let put = Call::Put {
        tube: Profile::paced_tube(),
        priority: Priority(0),
        delay: Seconds(0),
        ttr: Seconds(60),
        body: Body::generate("founders", 16),
    };
    let request = world.spawn_client(request_once(world.clients.clone(), 0, host, put));
    let reply = world.join(READY_TIMEOUT_MS, request).flatten();
    matches!(reply.expect("a reply"), Reply::Inserted { .. })
}

/// Starts three founders, adds two members, and puts one job.
fn grown_cluster(seed: u64) -> World {
    let mut world = three_node_world(seed);
    for host in FOUNDERS {
        world.start(host);
    }
    for host in SURVIVORS {
        let join = world.clients.nodes.clone();
        world.add_host(&format!("trellis-{host}"), Vec::new(), join);
        world.start(host);
        wait_until_all_ready(&mut world);
    }
    assert!(accepts_put(&mut world, 0));
    world
}

/// Starts the empty founders, some after a crash, and checks that they found nothing. Returns the
/// reason that the first one gives.
fn restart_waiting_founders(world: &mut World, seed: u64) -> String {
    for host in FOUNDERS {
        if world.random.random_bool(0.5) {
            world.kill(host, true, 0);
        }
        world.start(host);
    }
    let has_bound = world.run_until(ROUND_MS, |world| {
        let mut founders = world.hosts[..FOUNDERS.len()].iter();
        founders.any(|host| host.dir.identity.get().cluster.is_some())
    });
    assert!(!has_bound, "seed {seed}\n{}", world.describe_nodes());
    let status = world.hosts[0].status().expect("a process");
    status.waits_for.expect("a reason")
}

fn has_warning(world: &World, host: usize, name: &str) -> bool {
    world.hosts[host].status().is_some_and(|status| {
        let mut warnings = status.assessment.warnings.iter();
        warnings.any(|warning| warning.name == name)
    })
}

/// An added member is restored, or is recovered and lists no founder. The founders return empty.
pub fn a_recovery_on_an_added_member_leaves_one_cluster() {
    trellis_consensus::run_blocking_inline();
    let [chosen, lost] = SURVIVORS;
    for seed in 1..=4 {
        let mut world = grown_cluster(seed);
        // The job must become durable.
        world.run_until(1_000, |_| false);
        let backup = world.save_backup(chosen).expect("a backup");
        let mut former_members = Vec::new();
        if seed % 2 == 0 {
            world.hosts[chosen].join = vec![world.hosts[lost].name.clone()];
            former_members.extend(FOUNDERS.map(|host| &world.hosts[host]).map(|host| Member {
                id: host.dir.identity.get().node,
                name: host.name.clone(),
                address: address(&host.name),
            }));
        }
        world.kill(lost, true, 0);
        (world.restore_on(chosen, backup, former_members)).expect("a restore");
        for _ in 0..2 {
            world.kill(chosen, true, 0);
            world.start(chosen);
            wait_for(&mut world, |world| world.hosts[chosen].is_ready());
            let reason = restart_waiting_founders(&mut world, seed);
            assert!(reason.contains("trellis member add"), "{reason}");
            assert!(!reason.contains("trellis recover"), "{reason}");
            assert!(has_warning(&world, chosen, "members_awaited"));
        }

        for host in FOUNDERS {
            let [cluster, founder] = [chosen, host].map(|host| address(&world.hosts[host].name));
            administer(&mut world, host, |node| async move {
                node.cluster().trust(&cluster).await
            });
            administer(&mut world, chosen, |node| async move {
                node.cluster().add_member(&founder).await
            });
            wait_for(&mut world, |world| {
                let status = world.hosts[host].status();
                status.is_some_and(|status| status.ready && status.jobs == 1)
            });
        }
        wait_for(&mut world, |world| {
            !has_warning(world, chosen, "members_awaited")
        });
        assert_eq!(world.violations, Vec::<String>::new(), "seed {seed}");
    }
}

/// The founders form a new cluster while the survivors are off, and the survivors return twice.
pub fn a_second_cluster_refuses_clients_or_warns_while_survivors_call() {
    trellis_consensus::run_blocking_inline();
    for is_alone in [true, false] {
        let mut world = grown_cluster(1);
        (0..world.hosts.len()).for_each(|host| world.kill(host, true, 0));
        FOUNDERS.into_iter().for_each(|host| world.wipe(host));
        if is_alone {
            world.hosts[0].initial_members.clear();
            world.start(0);
        } else {
            FOUNDERS.into_iter().for_each(|host| world.start(host));
        }
        let warns = |world: &World| has_warning(world, 0, "separate_clusters");
        for _ in 0..2 {
            wait_for(&mut world, |world| {
                world.hosts[0].is_ready() && !warns(world)
            });
            assert!(accepts_put(&mut world, 0));
            SURVIVORS.into_iter().for_each(|host| world.start(host));
            if is_alone {
                wait_for(&mut world, |world| {
                    (world.hosts[0].status()).is_some_and(|status| !status.doors_open)
                });
            } else {
                wait_for(&mut world, |world| warns(world));
                assert!(accepts_put(&mut world, 0));
            }
            SURVIVORS
                .into_iter()
                .for_each(|host| world.kill(host, true, 0));
        }
        assert_eq!(world.violations, Vec::<String>::new());
    }
}

/// The founders lose their disks and keep crashing, until the operator stops the survivors.
pub fn empty_founders_form_no_cluster_beside_survivors() {
    trellis_consensus::run_blocking_inline();
    let faults = [
        SurvivorFault::None,
        SurvivorFault::Restart,
        SurvivorFault::NoDns,
        SurvivorFault::Partition,
    ];
    for (seed, fault) in (1..=8).zip(faults.into_iter().cycle()) {
        let mut world = grown_cluster(seed);
        for host in FOUNDERS {
            world.kill(host, true, 0);
            world.wipe(host);
            world.hosts[host].rejoin = matches!(fault, SurvivorFault::NoDns);
        }
        for host in SURVIVORS {
            let id = world.hosts[host].id;
            match fault {
                SurvivorFault::None => {}
                SurvivorFault::Restart => {
                    world.kill(host, true, 0);
                    world.start(host);
                }
                SurvivorFault::NoDns => world.net.break_dns(id),
                SurvivorFault::Partition => {
                    world.net.cut(id, world.hosts[0].id);
                    world.net.cut(id, world.hosts[1].id);
                }
            }
        }
        world.run_until(ROUND_MS, |_| false);

        for _ in 0..3 {
            let reason = restart_waiting_founders(&mut world, seed);
            assert!(reason.contains("trellis recover"), "seed {seed}: {reason}");
        }

        for host in SURVIVORS {
            world.kill(host, true, 0);
        }
        wait_for(&mut world, |world| {
            FOUNDERS.iter().all(|host| world.hosts[*host].is_ready())
        });
        assert_eq!(world.violations, Vec::<String>::new(), "seed {seed}");
    }
}

/// Waits until the running hosts are ready, and exactly `expected` refuse puts.
#[track_caller]
fn wait_until_refusing(world: &mut World, expected: &[usize]) {
    wait_for(world, |world| {
        world.running_hosts().into_iter().all(|host| {
            world.hosts[host].status().is_some_and(|status| {
                status.ready && status.puts_refused_here == expected.contains(&host)
            })
        })
    });
}

/// Three machines run alone, and then get the full list. Only the second has had a job.
pub fn of_nodes_that_first_ran_alone_only_one_accepts_puts() {
    trellis_consensus::run_blocking_inline();
    let mut world = three_node_world(1);
    for host in FOUNDERS {
        world.hosts[host].initial_members.clear();
        world.start(host);
    }
    wait_until_all_ready(&mut world);
    assert!(accepts_put(&mut world, 1));
    for host in FOUNDERS {
        world.kill(host, true, 0);
        world.hosts[host].initial_members = world.clients.nodes.clone();
        world.start(host);
    }
    wait_until_refusing(&mut world, &[0, 2]);
    for host in FOUNDERS {
        assert_eq!(accepts_put(&mut world, host), host == 1, "host {host}");
    }

    // A restart must not open a gap in the refusal.
    world.kill(0, true, 0);
    world.start(0);
    wait_for(&mut world, |world| world.hosts[0].is_ready());
    assert!(!accepts_put(&mut world, 0));

    // An address at which nothing answers stops no puts.
    world.kill(1, false, 0);
    wait_until_refusing(&mut world, &[2]);
    assert!(accepts_put(&mut world, 0));
    world.start(1);
    wait_until_refusing(&mut world, &[0, 2]);

    // An upgrade from data without the record stops no puts either.
    world.kill(2, true, 0);
    let identity = &mut world.hosts[2].dir.identity;
    *identity = Arc::new(identity.copy_as_of_0_8());
    world.start(2);
    wait_until_refusing(&mut world, &[0]);
    wait_for(&mut world, |world| {
        (FOUNDERS.iter()).all(|host| has_warning(world, *host, "separate_clusters"))
    });
    assert_eq!(world.violations, Vec::<String>::new());
}
