//! Tests of sharding: job IDs that contain the group number, and commands for tubes of other
//! groups.

use trellis_queue::{
    CommandReply, LeaderCommand, Machine, MisplacedTube, RoutingRule, RoutingTable,
    managed::{ManagedReply, Policy, QueueError, SetQueue},
};
use trellis_types::{GroupId, JobId};

use crate::fixture::{Fixture, name, put};

fn first_misplaced(machine: &Machine) -> Option<MisplacedTube> {
    machine
        .tubes()
        .find_map(|tube| machine.misplaced_tube(tube))
}

fn rule(pattern: &str, to: u16, from: Option<u16>) -> RoutingRule {
    RoutingRule {
        pattern: pattern.to_owned(),
        to: vec![GroupId(to)],
        from: from.map(|from| vec![GroupId(from)]),
    }
}

fn set_routing(fixture: &mut Fixture, version: u64, rules: Vec<RoutingRule>) {
    let table = RoutingTable::new(version, Vec::new(), rules);
    fixture.apply_leader_command(LeaderCommand::SetRouting(Box::new(table)));
}

#[test]
fn job_ids_contain_the_group_number() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.machine.group(), GroupId(0));
    fixture.apply_leader_command(LeaderCommand::JoinGroups(GroupId(3)));
    assert!(fixture.machine.is_fresh());
    let alice = fixture.new_session();
    let first = fixture.put(alice, "a");
    assert_eq!(first, JobId((3 << 44) + 1));
    assert_eq!(fixture.put(alice, "a"), JobId((3 << 44) + 2));
    assert_eq!(
        (first.group(), fixture.machine.group()),
        (GroupId(3), GroupId(3))
    );
    assert!(!fixture.machine.is_fresh());
    assert_eq!(fixture.delete(alice, first), CommandReply::Deleted);
}

/// A client may still have the old job's ID, and could use it to delete a different job.
#[test]
fn a_cluster_that_ever_had_a_job_cannot_change_its_group() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "a");
    fixture.delete(alice, job);
    fixture.apply_leader_command(LeaderCommand::JoinGroups(GroupId(3)));
    assert_eq!(fixture.put(alice, "a"), JobId(2));
}

#[test]
fn a_group_rejects_puts_to_foreign_tubes_but_serves_existing_jobs() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    let job = fixture.put(alice, "mail.a");
    set_routing(&mut fixture, 1, vec![rule("mail*", 1, Some(0))]);
    let refused = fixture.request(alice, put("mail.a", 0, 0, 60, "x"));
    assert_eq!(refused, CommandReply::WrongGroup, "the rule is pending");
    assert_eq!(
        first_misplaced(&fixture.machine),
        Some(MisplacedTube {
            name: name("mail.a"),
            jobs: 1,
            is_queue: false
        })
    );
    assert_eq!(fixture.try_reserve(alice, &["mail.a"]), Some(job));
    assert_eq!(fixture.delete(alice, job), CommandReply::Deleted);
    assert_eq!(first_misplaced(&fixture.machine), None);
    set_routing(&mut fixture, 2, vec![rule("mail*", 1, None)]);
    assert_eq!(
        fixture.request(alice, put("mail.a", 0, 0, 60, "x")),
        CommandReply::WrongGroup
    );
    assert_eq!(
        fixture.put(alice, "fax"),
        JobId(2),
        "the rejected puts used up no ID"
    );

    set_routing(&mut fixture, 1, Vec::new());
    assert_eq!(
        fixture.machine.routing_version(),
        2,
        "an older table is ignored"
    );
    let loaded = Machine::load(fixture.machine.rows()).expect("the rows are valid");
    assert_eq!(loaded, fixture.machine);
}

#[test]
fn only_the_owning_group_creates_a_queue() {
    let mut fixture = Fixture::new();
    let alice = fixture.new_session();
    set_routing(&mut fixture, 1, vec![rule("mail", 1, None)]);
    let set = |tube| {
        trellis_queue::Command::SetQueue(Box::new(SetQueue {
            tube: name(tube),
            version: None,
            policy: Policy::default(),
            salt: 0,
            queues_max: None,
            annotations: bytes::Bytes::new(),
        }))
    };
    let refused = CommandReply::Managed(Box::new(ManagedReply::Refused(QueueError::WrongGroup)));
    assert_eq!(fixture.request(alice, set("mail")), refused);
    fixture.request(alice, set("fax"));
    set_routing(&mut fixture, 2, vec![rule("fax", 1, Some(0))]);
    let misplaced = first_misplaced(&fixture.machine).expect("a queue cannot move");
    assert!(misplaced.is_queue && misplaced.jobs == 0);
}

/// Group 0 was restored from a backup that lacks some rules. Their tubes are still in this group,
/// and must not count as misplaced while the rules are created again one at a time.
#[test]
fn lost_rules_can_be_recreated_one_at_a_time() {
    let mut fixture = Fixture::new();
    fixture.apply_leader_command(LeaderCommand::JoinGroups(GroupId(1)));
    let alice = fixture.new_session();
    let all_rules = || vec![rule("mail", 1, None), rule("fax", 1, None)];
    set_routing(&mut fixture, 1, all_rules());
    fixture.put(alice, "mail");
    fixture.put(alice, "fax");
    set_routing(&mut fixture, 2, Vec::new());
    for version in [3, 5] {
        let mut rules = all_rules();
        rules.truncate(if version == 3 { 1 } else { 2 });
        let new_rule = rules.last_mut().expect("a rule");
        new_rule.from = Some(Vec::new());
        set_routing(&mut fixture, version, rules);
        assert_eq!(first_misplaced(&fixture.machine), None, "version {version}");
    }
    set_routing(&mut fixture, 6, all_rules());
    fixture.put(alice, "fax");
    // A rule that moves a tube with jobs to another group is still reported.
    set_routing(
        &mut fixture,
        7,
        vec![rule("mail", 1, None), rule("fax", 0, Some(1))],
    );
    let misplaced = first_misplaced(&fixture.machine).expect("it has jobs");
    assert_eq!((misplaced.name, misplaced.jobs), (name("fax"), 2));
}
