//! Runs every kind of client through planned operations, which none of them may notice.

use std::time::{Duration, Instant};

use trellis_testkit::process::Timers;

use super::{
    application::{
        Application, LONG_JOB_TIME, Load, Protocol, frameworks, http_clients, websocket_workers,
        workers_of_two_tubes,
    },
    deployment::Deployment,
    isolation::isolated,
    operations::Operation,
    programs::Programs,
    verdict::{Column, Verdict, print_longest_delays},
};

/// A job outlasts the 2 s after which a stopping node closes a quiet connection.
const LOAD: Load = Load {
    workers: 1,
    job_seconds: 3,
    busy_percent: 75,
    uses_current_php: true,
    niceness: 0,
    has_long_jobs: false,
};

/// The operations on each shard. The drains move clients to the members that are then removed.
const OPERATIONS: [Operation; 6] = [
    Operation::Upkeep,
    Operation::Restart,
    Operation::ScaleUp,
    Operation::Drain,
    Operation::ScaleDown,
    Operation::Replace,
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Clients {
    Mixed,
    /// The mixed clients, and workers whose jobs outlast the drain of a stop.
    WithLongJobs,
    /// Other clients prolong a stop, and so hide that it does not wait for HTTP requests.
    HttpAlone,
}

/// The nodes that the operations act on. Clients always connect to shard 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    OnlyShard,
    /// Shard 0, while shard 1 owns the queues.
    EntryNodes,
    /// Shard 1, which owns the queues.
    OwningShard,
}

/// Performs all operations, and also asserts the bounds on time.
pub(super) fn check_all_operations(clients: Clients, target: Target) {
    isolated(|| {
        let mut deployment = Deployment::start(Timers::Production);
        let mut applications = http_clients(deployment.address(Protocol::Http));
        let mut operations = Vec::from(OPERATIONS);
        let load = Load {
            has_long_jobs: clients == Clients::WithLongJobs,
            ..LOAD
        };
        if clients != Clients::HttpAlone {
            applications.extend(websockets(&deployment));
            for protocol in [Protocol::Beanstalk, Protocol::Proxied] {
                applications.extend(frameworks(protocol, deployment.address(protocol), load));
                applications.extend(workers_of_two_tubes(protocol, deployment.address(protocol)));
            }
            // This comes first, while the balancer has spread the clients evenly.
            if target != Target::OwningShard {
                operations.insert(0, Operation::LongDrain);
            }
        }
        if target == Target::OnlyShard {
            operations.push(Operation::AddShard);
        } else {
            add_owning_shard(&mut deployment, &applications);
        }
        let shard = usize::from(target == Target::OwningShard);
        let Verdict { faults, delays } =
            run(&mut deployment, applications, load, &operations, shard);
        assert!(
            faults.is_empty() && delays.is_empty(),
            "{faults:#?}\n{delays:#?}"
        );
    });
}

/// Restarts the nodes of shard 0 under one client of each kind, without bounds on time. Shard 0
/// owns the tubes of the frameworks, and shard 1 those of the others.
pub(super) fn check_one_restart(load: Load) {
    isolated(|| {
        let mut deployment = Deployment::start(Timers::Tolerant);
        let beanstalk = deployment.address(Protocol::Beanstalk);
        let mut applications = http_clients(deployment.address(Protocol::Http));
        applications.retain(|application| !application.name.ends_with("-2"));
        // A slow machine must not build up a backlog.
        for application in &mut applications {
            application.producers.truncate(1);
        }
        applications.extend(websockets(&deployment));
        applications.extend(workers_of_two_tubes(Protocol::Beanstalk, beanstalk));
        add_owning_shard(&mut deployment, &applications);
        let load = Load { workers: 1, ..load };
        applications.extend(frameworks(Protocol::Beanstalk, beanstalk, load));
        let verdict = run(
            &mut deployment,
            applications,
            load,
            &[Operation::Restart],
            0,
        );
        assert!(verdict.faults.is_empty(), "{:#?}", verdict.faults);
    });
}

fn websockets(deployment: &Deployment) -> [Application; 3] {
    websocket_workers(
        deployment.address(Protocol::Http),
        deployment.address(Protocol::Adf),
    )
}

fn add_owning_shard(deployment: &mut Deployment, applications: &[Application]) {
    deployment.add_shard();
    for application in applications {
        // An Adf client reaches only the shard of its node.
        if application.protocol != Protocol::Adf {
            deployment.place_far(application);
        }
    }
}

fn run(
    deployment: &mut Deployment,
    applications: Vec<Application>,
    load: Load,
    operations: &[Operation],
    shard: usize,
) -> Verdict {
    for application in &applications {
        deployment.create_queue(application);
    }
    // Only the pauses of the clients that a stop disconnects can add up. The others also get the
    // harder case, and so does a run without bounds on time.
    let disconnects_clients = shard == 0
        && applications
            .iter()
            .any(|application| application.protocol == Protocol::Beanstalk);
    let has_time_bounds = operations.len() > 1;
    let waits_between_nodes = disconnects_clients && has_time_bounds;
    let mut programs = Programs::start(applications, load);
    programs.wait_for_runs(1);
    let mut columns = Vec::new();
    for &operation in operations {
        // The manual says to stop such workers before a cluster gets its second shard.
        if operation == Operation::AddShard {
            programs.stop_producers(|application| application.worker == "ahead-worker");
        }
        println!("Starting {operation:?}");
        let job_wait = if load.has_long_jobs {
            LONG_JOB_TIME
        } else {
            Duration::ZERO
        };
        columns.push(Column {
            title: format!("{operation:?}"),
            start: Instant::now(),
            stops: operation.perform(deployment, shard, waits_between_nodes),
            stop_max: operation.stop_max(job_wait),
        });
    }
    programs.wait_for_runs(1);
    let end = Instant::now();
    let stuck = programs.finish_jobs(deployment.address(Protocol::Beanstalk), Duration::ZERO);
    print_longest_delays(&programs);
    let mut verdict = Verdict::of(&programs, &columns, end);
    if stuck > 0 {
        verdict.faults.push(format!("{stuck} jobs are stuck"));
    }
    if !verdict.faults.is_empty() {
        println!("{}", programs.errors());
    }
    verdict
}
