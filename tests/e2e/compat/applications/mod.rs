//! Real workers and producers behind a load balancer or `trellis proxy`, during planned operations
//! and node failures.

mod application;
mod balancer;
mod deployment;
mod failures;
mod isolation;
mod maintenance;
mod observations;
mod operations;
mod pauses;
mod programs;
mod report;
mod verdict;

use self::{
    application::Load,
    failures::{
        Failure, check, check_failure_with_proxy, check_partitions_with_proxy,
        check_proxy_restart_during_long_jobs, check_proxy_restarts, check_teams,
    },
    maintenance::{Clients, Target, check_all_operations, check_one_restart},
};

mod short {
    use super::*;

    const LOAD: Load = Load {
        workers: 2,
        job_seconds: 2,
        busy_percent: 60,
        uses_current_php: false,
        niceness: 0,
        has_long_jobs: false,
    };

    #[test]
    fn no_client_notices_a_rolling_restart() {
        check_one_restart(LOAD);
    }

    #[test]
    fn the_proxy_hides_a_killed_leader() {
        check_failure_with_proxy(Failure::KilledLeader, LOAD);
    }

    #[test]
    fn teams_need_only_produce_and_consume_through_a_failover_on_two_shards() {
        check_teams(Load { workers: 1, ..LOAD });
    }

    #[test]
    fn no_client_notices_a_restart_of_the_proxy() {
        check_proxy_restarts(LOAD);
    }
}

mod full {
    use super::*;

    const LOAD: Load = Load {
        workers: 6,
        job_seconds: 4,
        busy_percent: 60,
        uses_current_php: true,
        niceness: 10,
        has_long_jobs: true,
    };

    /// The table of planned operations. Its tests run alone, because they have bounds on time.
    mod exclusive {
        use super::*;

        #[test]
        fn mixed_clients_and_one_shard() {
            check_all_operations(Clients::Mixed, Target::OnlyShard);
        }

        #[test]
        fn mixed_clients_and_their_entry_nodes() {
            check_all_operations(Clients::Mixed, Target::EntryNodes);
        }

        #[test]
        fn mixed_clients_and_the_owning_shard() {
            check_all_operations(Clients::Mixed, Target::OwningShard);
        }

        #[test]
        fn long_jobs_and_one_shard() {
            check_all_operations(Clients::WithLongJobs, Target::OnlyShard);
        }

        #[test]
        fn long_jobs_and_their_entry_nodes() {
            check_all_operations(Clients::WithLongJobs, Target::EntryNodes);
        }

        #[test]
        fn long_jobs_and_the_owning_shard() {
            check_all_operations(Clients::WithLongJobs, Target::OwningShard);
        }

        #[test]
        fn http_clients_and_one_shard() {
            check_all_operations(Clients::HttpAlone, Target::OnlyShard);
        }

        #[test]
        fn http_clients_and_their_entry_nodes() {
            check_all_operations(Clients::HttpAlone, Target::EntryNodes);
        }

        #[test]
        fn http_clients_and_the_owning_shard() {
            check_all_operations(Clients::HttpAlone, Target::OwningShard);
        }
    }

    #[test]
    fn killed_follower() {
        check(Failure::KilledFollower, LOAD);
    }

    #[test]
    fn killed_leader() {
        check(Failure::KilledLeader, LOAD);
    }

    #[test]
    fn frozen_follower() {
        check(Failure::FrozenFollower, LOAD);
    }

    #[test]
    fn slow_follower() {
        check(Failure::SlowFollower, LOAD);
    }

    #[test]
    fn proxy_restarts() {
        check_proxy_restarts(Load {
            has_long_jobs: false,
            ..LOAD
        });
    }

    #[test]
    fn proxy_restart_during_long_jobs() {
        check_proxy_restart_during_long_jobs(LOAD);
    }

    #[test]
    fn proxy_and_killed_follower() {
        check_failure_with_proxy(Failure::KilledFollower, LOAD);
    }

    #[test]
    fn proxy_and_killed_leader() {
        check_failure_with_proxy(Failure::KilledLeader, LOAD);
    }

    #[test]
    fn proxy_and_frozen_follower() {
        check_failure_with_proxy(Failure::FrozenFollower, LOAD);
    }

    #[test]
    fn proxy_and_slow_follower() {
        check_failure_with_proxy(Failure::SlowFollower, LOAD);
    }

    #[test]
    fn proxy_and_partitions() {
        check_partitions_with_proxy(LOAD);
    }
}
