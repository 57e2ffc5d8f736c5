use std::{
    fs,
    sync::{Arc, OnceLock},
};

use trellis_beanstalk::ErrorReplies;
use trellis_http::{Metrics, PeerMetrics, QueueMetrics, TubeMetrics};
use trellis_node::{Core, Counters, Node, upkeep::Status};
use trellis_push::Push;
use trellis_queue::{Machine, ServerView, managed::Totals};
use trellis_service::QueueHealth;
use trellis_types::Timestamp;
use trellis_wire::beanstalk::Counted;

use crate::serve::backups::BackupSource;

/// Tubes that have a label of their own in the metrics: each costs the scraper five series.
const TUBES_SHOWN: usize = 200;

/// Tubes that are visited for the figures of the cluster, while its state stands still: a fraction of a millisecond.
const TUBES_VISITED: usize = 1_000;

/// Queues that have counters of their own: each costs the scraper 47 series.
const QUEUES_SHOWN: usize = 100;

/// Gathers what the metrics show of a node, when they are asked for.
pub(crate) struct Gather {
    node: Arc<OnceLock<Node>>,
    push: Arc<OnceLock<Push>>,
    errors: Arc<ErrorReplies>,
    connections_max: usize,
    backups: BackupSource,
}

impl Gather {
    /// Of that node, whose door counts `errors` and lets in at most so many clients.
    pub(crate) fn new(
        node: Arc<OnceLock<Node>>,
        push: Arc<OnceLock<Push>>,
        errors: Arc<ErrorReplies>,
        connections_max: usize,
        backups: BackupSource,
    ) -> Self {
        Self {
            node,
            push,
            errors,
            connections_max,
            backups,
        }
    }

    /// The figures of now; `None` while there is no node.
    pub(crate) fn figures(&self) -> Option<Metrics> {
        let node = self.node.get()?;
        let status = node.members().status();
        let counters = node.core().counters();
        // One short look; no more than some tubes are visited.
        // The machine's own time stands still while nobody does anything.
        let clock = node.core().cluster_time().unwrap_or_default();
        let (server, tubes, queues) = node.core().look(|machine| {
            let now = clock.max(machine.now());
            (
                machine.server(),
                Tubes::visit(machine, now),
                busiest(machine, node.core(), now),
            )
        })?;
        let mut gauges = gauges(&status, &server, &counters);
        gauges.extend(tubes.gauges());
        let health = self.push.get().map(|push| QueueHealth::collect(node, push));
        gauges.extend(health.iter().flat_map(health_gauges));
        let conditions = health.into_iter().flat_map(|health| health.conditions);
        gauges.push((
            "client_connections_max",
            "Maximum number of client connections on this node",
            whole(self.connections_max as u64),
        ));
        gauges.extend(node.core().look(history_gauges).into_iter().flatten());
        gauges.push((
            "backup_timestamp_seconds",
            "Unix time of the last backup saved from this node; 0 if there was none",
            whole(self.backups.last_kept()),
        ));
        gauges.extend(resident_bytes().map(|bytes| {
            (
                "process_resident_memory_bytes",
                "Resident memory of this process",
                whole(bytes),
            )
        }));
        Some(Metrics {
            version: status.version.clone(),
            node: status.node.clone(),
            name: status.name.clone(),
            cluster: status.cluster.clone(),
            errors: self.errors.counts(),
            gauges,
            counters: totals(&status, &server, &counters),
            commands: Counted::ALL
                .iter()
                .zip(counters.commands)
                .map(|(counted, count)| (counted.key().trim_start_matches("cmd-"), count))
                .collect(),
            peers: peers(&status),
            other_tubes_jobs: tubes.others(&server),
            tubes: tubes.shown,
            // The certificates are there before a node is.
            tls: Vec::new(),
            queues,
            all_queues: Some(node.core().queue_metrics(|all| QueueMetrics {
                name: String::new(),
                messages: events(&all.totals),
                times: all.times,
            })),
            deliveries_excused: node.core().queue_metrics(|all| all.excused),
            statuses: conditions
                .map(|(code, count)| (code.name(), count))
                .collect(),
        })
    }
}

/// Figures of a process that has no node: it is starting, or it `is_out`, quarantined. What is
/// missing sets off no alert.
pub(crate) fn without_node(name: &str, is_out: bool) -> Metrics {
    Metrics {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        name: name.to_owned(),
        gauges: vec![quarantined(is_out), ready(false), draining(false)],
        ..Metrics::default()
    }
}

fn ready(is_ready: bool) -> (&'static str, &'static str, i64) {
    let meaning = "Whether this node is ready for clients, as reported by /readyz";
    ("ready", meaning, is_ready.into())
}

fn draining(is_draining: bool) -> (&'static str, &'static str, i64) {
    let meaning = "Whether this node is draining";
    ("draining", meaning, is_draining.into())
}

fn quarantined(is_out: bool) -> (&'static str, &'static str, i64) {
    (
        "quarantined",
        "Whether this node has quarantined itself because its data may be incorrect",
        is_out.into(),
    )
}

fn health_gauges(health: &QueueHealth) -> [(&'static str, &'static str, i64); 4] {
    [
        (
            "backlog_age_seconds",
            "Age of the oldest ready message, except in queues that are paused or have only dead letters",
            whole(health.backlog_age_s),
        ),
        (
            "dead_letters",
            "Buried messages, and messages in dead-letter queues",
            whole(health.dead_letters),
        ),
        (
            "schedules_missed",
            "Schedules with a run that is overdue, or was late or skipped within the last hour",
            whole(health.missed_schedules),
        ),
        (
            "outgoing_paused",
            "Whether there are webhooks or schedules, and they are paused",
            health.is_outgoing_paused.into(),
        ),
    ]
}

/// What happened in the queues with most operations, of the first tubes.
fn busiest(machine: &Machine, core: &Core, now: Timestamp) -> Vec<QueueMetrics> {
    let queues = machine.tubes().take(TUBES_VISITED);
    let queues = queues.filter(|name| machine.is_queue(name));
    let totals = queues.filter_map(|name| Some((name, machine.queue(name, now)?.managed?.totals)));
    let mut totals: Vec<_> = totals.collect();
    totals.sort_by_key(|(_, totals)| std::cmp::Reverse(totals.operations));
    totals.truncate(QUEUES_SHOWN);
    let shown = totals.into_iter().map(|(name, totals)| QueueMetrics {
        name: name.to_string(),
        messages: events(&totals),
        times: (machine.tube_id(name))
            .map(|tube| core.queue_metrics(|metrics| metrics.total(tube)))
            .unwrap_or_default(),
    });
    shown.collect()
}

fn events(totals: &Totals) -> Vec<(&'static str, u64)> {
    vec![
        ("sent", totals.sent),
        ("delivered", totals.delivered),
        ("done", totals.done),
        ("failed", totals.failed),
        ("died", totals.died),
        ("dropped", totals.dropped),
        ("expired", totals.expired),
        ("deleted", totals.deleted),
        ("duplicates", totals.duplicates),
    ]
}

fn history_gauges(machine: &Machine) -> [(&'static str, &'static str, i64); 2] {
    let (bytes, limit) = machine.archive_bytes();
    [
        (
            "history_bytes",
            "Size of the message history of all queues",
            whole(bytes),
        ),
        (
            "history_suspended",
            "Whether message history is not recorded for lack of disk space",
            (limit == Some(0)).into(),
        ),
    ]
}

/// What was found in the first tubes.
#[derive(Default)]
struct Tubes {
    /// Those that have figures of their own.
    shown: Vec<TubeMetrics>,
    paused: i64,
    /// In seconds.
    ready_age: u64,
}

impl Tubes {
    fn visit(machine: &Machine, now: Timestamp) -> Self {
        let mut found = Self::default();
        for (at, name) in machine.tubes().take(TUBES_VISITED).enumerate() {
            let Some(view) = machine.tube(name, now) else {
                continue;
            };
            let next = machine.peek_ready(name);
            let ready_age = next.and_then(|job| Some(machine.job(job, now)?.age_seconds));
            let paused = view.pause_left_seconds > 0;
            found.paused += i64::from(paused);
            found.ready_age = found.ready_age.max(ready_age.unwrap_or(0));
            if at < TUBES_SHOWN {
                found.shown.push(TubeMetrics {
                    name: view.name.as_str().to_owned(),
                    jobs: [view.ready, view.reserved, view.delayed, view.buried],
                    waiting: view.waiting,
                    paused,
                    ready_age,
                });
            }
        }
        found
    }

    fn gauges(&self) -> [(&'static str, &'static str, i64); 2] {
        [
            (
                "tubes_paused",
                "Paused tubes among the first 1,000 tubes",
                self.paused,
            ),
            (
                "ready_age_seconds",
                "Maximum age of a tube's next ready job among the first 1,000 tubes",
                whole(self.ready_age),
            ),
        ]
    }

    /// Jobs by state that are in none of the tubes shown.
    fn others(&self, server: &ServerView) -> [u64; 4] {
        let mut left = [server.ready, server.reserved, server.delayed, server.buried];
        for tube in &self.shown {
            for (left, jobs) in left.iter_mut().zip(tube.jobs) {
                *left = left.saturating_sub(jobs);
            }
        }
        left
    }
}

/// Memory of this process that is in RAM.
fn resident_bytes() -> Option<u64> {
    // Its second field, in pages (proc_pid_statm(5)).
    let statm = fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = statm.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

fn whole(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn peers(status: &Status) -> Vec<PeerMetrics> {
    let others = status
        .members
        .iter()
        .filter(|member| member.node != status.node);
    others
        .map(|member| PeerMetrics {
            name: member.name.clone(),
            lag: member.lag,
            present: member.present,
        })
        .collect()
}

fn gauges(
    status: &Status,
    server: &ServerView,
    counters: &Counters,
) -> Vec<(&'static str, &'static str, i64)> {
    let voters = status.members.iter().filter(|member| member.voter).count() as u64;
    let learners = status.members.len() as u64 - voters;
    let disk = status.disk.unwrap_or_default();
    vec![
        quarantined(status.quarantined.is_some()),
        (
            "cluster_forked",
            "Whether this cluster and its predecessor or successor are both serving clients",
            status.forked.is_some().into(),
        ),
        (
            "raft_is_leader",
            "Whether this node is the leader and is acknowledged by a majority",
            status.leads.into(),
        ),
        (
            "raft_has_leader",
            "Whether this node is in contact with a leader",
            status.leader.is_some().into(),
        ),
        ("raft_term", "Latest known raft term", whole(status.term)),
        (
            "raft_last_log_index",
            "Last index in the log",
            whole(status.last_log),
        ),
        (
            "raft_commit_index",
            "Last known committed index",
            whole(status.committed),
        ),
        (
            "raft_applied_index",
            "Last applied index",
            whole(status.applied),
        ),
        (
            "raft_flushed_index",
            "Last index on this node's disk",
            whole(status.flushed),
        ),
        ("raft_voters", "Voting members", whole(voters)),
        (
            "raft_learners",
            "Members that are not voters yet",
            whole(learners),
        ),
        ready(status.ready),
        draining(status.draining),
        (
            "client_connections",
            "Open client connections",
            whole(counters.connections),
        ),
        (
            "client_producers",
            "Open connections that have sent a put",
            whole(counters.producers),
        ),
        (
            "client_workers",
            "Open connections that have sent a reserve",
            whole(counters.workers),
        ),
        (
            "waits",
            "Waiting reserve commands in the cluster",
            whole(server.waiting),
        ),
        ("tubes", "Tubes in the cluster", whole(server.tubes)),
        (
            "jobs_urgent",
            "Ready jobs with a priority below 1024",
            whole(server.urgent),
        ),
        (
            "jobs_ready",
            "Ready jobs in the cluster",
            whole(server.ready),
        ),
        (
            "jobs_reserved",
            "Reserved jobs in the cluster",
            whole(server.reserved),
        ),
        (
            "jobs_delayed",
            "Delayed jobs in the cluster",
            whole(server.delayed),
        ),
        (
            "jobs_buried",
            "Buried jobs in the cluster",
            whole(server.buried),
        ),
        (
            "job_bytes",
            "Total size of all job bodies",
            whole(server.job_bytes),
        ),
        (
            "puts_refused",
            "Whether all nodes refuse puts for lack of disk space or memory",
            status.puts_refused.into(),
        ),
        (
            "jobs_max",
            "Maximum number of jobs that fit into the smallest member's memory",
            whole(status.jobs_max),
        ),
        (
            "job_bytes_max",
            "Maximum total size of bodies that fits on the disks of a majority",
            whole(status.job_bytes_max),
        ),
        (
            "left_out",
            "Whether the cluster continues without this node because it is low on disk space",
            status.left_out.into(),
        ),
        (
            "puts_refused_here",
            "Whether this node refuses puts from its own clients (SIGUSR1)",
            status.puts_refused_here.into(),
        ),
        (
            "feature_level",
            "Feature level of the cluster",
            server.feature_level.into(),
        ),
        (
            "storage_disk_free_bytes",
            "Free space on this node's volume",
            whole(disk.free),
        ),
        (
            "storage_disk_total_bytes",
            "Size of this node's volume",
            whole(disk.total),
        ),
    ]
}

fn totals(
    status: &Status,
    server: &ServerView,
    counters: &Counters,
) -> Vec<(&'static str, &'static str, u64)> {
    vec![
        (
            "client_connections_accepted",
            "Client connections since startup",
            counters.connections_total,
        ),
        ("put", "Jobs accepted by the cluster", server.total_jobs),
        (
            "job_timeouts",
            "Reservations that timed out",
            server.job_timeouts,
        ),
        (
            "digest_mismatches",
            "Mismatches detected between two replicas",
            status.digest_mismatches,
        ),
    ]
}
