//! Checks that the jobs of a move fit into their new shard.

use std::{collections::BTreeMap, ops::AddAssign};

use trellis_api::{cluster::Group, queues::Queue};
use trellis_cli::{
    exit::{Exit, Failure},
    queues::backlog,
};
use trellis_queue::ImportSize;
use trellis_types::{GroupId, Seconds, TubeName, limits::JOB_BYTES_MAX_DEFAULT};

use super::{copies::JobCopy, reassignment::Owners};
use crate::report::with_commas;

/// How much of the new shard a move may fill.
#[derive(Clone, Copy)]
pub(super) enum Fill {
    /// Up to the 80% at which `TrellisMemoryFilling` fires. The rest is for the other tenants.
    ///
    /// Each of the `other_moves` into the shard may still bring jobs that the shard does not count
    /// yet, and one of them may fill it to 80%. The others then share the next 10%: beside two
    /// other moves, this one may take 5%.
    WithHeadroom { other_moves: u64 },
    /// All of it, because a move that has begun to delete can only go on.
    Completely,
}

/// What jobs need in their new shard, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Need {
    memory: u64,
    bodies: u64,
    /// For the unresolved failed jobs.
    history: u64,
}

impl AddAssign for Need {
    fn add_assign(&mut self, other: Self) {
        self.memory += other.memory;
        self.bodies += other.bodies;
        self.history += other.history;
    }
}

impl Need {
    /// Returns the least that a queue's jobs need. Only a copy shows their keys, labels and errors.
    pub(super) fn at_least(queue: &Queue) -> Self {
        let settings = queue.settings.as_ref();
        let size = ImportSize::new(
            settings.and_then(|settings| settings.max_retries),
            Seconds(settings.map_or(0, |settings| settings.retry_delay_s)),
            queue.consumer.is_some() || queue.sqs.is_some(),
        );
        Self {
            memory: backlog(queue) * size.message_bytes(None, false),
            bodies: queue.bytes,
            history: 0,
        }
    }

    /// Returns what the queues and jobs of the copies need in each of their new shards.
    pub(super) fn of_copies<'a>(
        copies: impl IntoIterator<Item = &'a JobCopy>,
        owners: &Owners,
    ) -> BTreeMap<GroupId, Self> {
        let mut needs = BTreeMap::<_, Self>::new();
        let mut add =
            |queue: &TubeName, need| *needs.entry(owners.after(queue)).or_default() += need;
        for copy in copies {
            let managed = &copy.content.managed;
            for (queue, memory) in managed.imported_memory(&copy.queues, &copy.content.jobs) {
                add(
                    queue,
                    Self {
                        memory,
                        ..Self::default()
                    },
                );
            }
            for job in &copy.content.jobs {
                let bodies = managed.stored_bytes(job) as u64;
                add(
                    &job.tube,
                    Self {
                        bodies,
                        ..Self::default()
                    },
                );
            }
            for (queue, &history) in &copy.history_bytes {
                add(
                    queue,
                    Self {
                        history,
                        ..Self::default()
                    },
                );
            }
        }
        needs
    }

    /// Estimates how many bytes of failed jobs `group` keeps once it has the other jobs. No shard
    /// reports its budget for history. That is at least an eighth of the least free space beyond
    /// the bodies and 1.25 times the threshold, and failed jobs can take seven eighths of it.
    fn history_room(self, group: &Group) -> Option<u64> {
        let job_bytes_free = group.job_bytes_free?;
        let voters = group.members.iter().filter(|member| member.voter);
        let spare = voters.filter_map(|member| {
            let disk = member.disk.as_ref()?;
            // What the limit on bodies leaves out: the threshold, and the shard's own bodies.
            let taken = disk
                .total
                .min(JOB_BYTES_MAX_DEFAULT)
                .saturating_sub(job_bytes_free);
            // The new bodies fill the disk, and also count against what remains.
            Some(
                disk.free
                    .saturating_sub(taken + taken / 4 + 2 * self.bodies),
            )
        });
        spare.min().map(|spare| spare / 10)
    }

    /// Fails unless `group` is known to have room.
    pub(super) fn check(self, group: &Group, fill: Fill) -> Result<(), Failure> {
        let shard = group.group;
        if group.silent {
            let reason = format!("shard {shard} does not respond");
            return Err(Failure::new(Exit::Temporary, reason));
        }
        if group.job_bytes_free == Some(0) {
            let reason =
                format!("shard {shard} refuses puts; run `trellis health` on one of its nodes");
            return Err(Failure::new(Exit::Failed, reason));
        }
        let (percent, other_moves) = match fill {
            Fill::WithHeadroom { other_moves } => (80, other_moves),
            Fill::Completely => (100, 0),
        };
        let room = |total: u64, used: u64| {
            let own = (total / 100 * percent).saturating_sub(used);
            let beside_others = (total / 10).checked_div(other_moves);
            own.min(beside_others.unwrap_or(own))
        };
        let free_memory = group.memory.map(|memory| room(memory.allowed, memory.used));
        // A move that has begun to delete must not leave the other jobs waiting for this.
        let free_history = match fill {
            Fill::WithHeadroom { .. } => self.history_room(group),
            Fill::Completely => None,
        };
        if let Some(available) = free_history.filter(|available| *available < self.history) {
            let reason = format!(
                "the history of shard {shard} would need room for {} bytes of failed jobs, but has room for only \
                 about {}: retry or dismiss them, or enlarge the shard's disks",
                with_commas(self.history),
                with_commas(available)
            );
            return Err(Failure::new(Exit::Failed, reason));
        }
        for (unit, needed, available) in [
            ("bytes of memory", self.memory, free_memory),
            (
                "bytes of jobs",
                self.bodies,
                group.job_bytes_free.map(|free| room(free, 0)),
            ),
        ] {
            if let Some(available) = available.filter(|available| *available < needed) {
                let advice = match fill {
                    Fill::WithHeadroom { other_moves: 1.. } => {
                        " beside other moves: first finish those that `trellis group list` shows"
                    }
                    Fill::WithHeadroom { .. } => {
                        ", because a move leaves a fifth free: let workers reduce the backlog, or enlarge the shard"
                    }
                    Fill::Completely => ": let its workers free some",
                };
                let reason = format!(
                    "shard {shard} would need room for {} {unit}, but has room for only {}{advice}",
                    with_commas(needed),
                    with_commas(available)
                );
                return Err(Failure::new(Exit::Failed, reason));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn failed_jobs_must_fit_into_the_history_of_the_new_shard() {
        let member = |free: u64| {
            json!({
                "name": "a", "id": "1", "address": "a:1", "leader": false, "voter": true,
                "present": true, "disk": { "free": free, "total": 10_000 },
            })
        };
        let group = json!({
            "group": 1, "queues": [], "silent": false, "job_bytes_free": 9_000,
            "members": [member(9_000), member(2_450)],
        });
        let group: Group = serde_json::from_value(group).expect("a shard");
        let need = |history| Need {
            memory: 0,
            bodies: 100,
            history,
        };
        let alone = Fill::WithHeadroom { other_moves: 0 };
        assert!(need(100).check(&group, alone).is_ok());
        let refusal = need(101).check(&group, alone).expect_err("no room");
        assert!(refusal.message.contains("101 bytes of failed jobs"));
        assert!(need(101).check(&group, Fill::Completely).is_ok());
    }

    #[test]
    fn a_move_leaves_a_fifth_of_the_new_shard_free_until_it_has_deleted_jobs() {
        let need = Need {
            memory: 700,
            bodies: 400,
            history: 0,
        };
        let alone = Fill::WithHeadroom { other_moves: 0 };
        let second = Fill::WithHeadroom { other_moves: 1 };
        for (job_bytes_free, used, fill, expected) in [
            (5_000, 0, second, Some("only 100 beside other moves")),
            (500, 100, alone, None),
            (500, 101, alone, Some("700 bytes of memory")),
            (499, 100, alone, Some("400 bytes of jobs")),
            (400, 300, Fill::Completely, None),
            (400, 301, Fill::Completely, Some("700 bytes of memory")),
            (0, 0, Fill::Completely, Some("refuses puts")),
        ] {
            let group = json!({
                "group": 1, "queues": [], "silent": false, "members": [],
                "job_bytes_free": job_bytes_free,
                "memory": { "used": used, "allowed": 1_000 },
            });
            let group = serde_json::from_value(group).expect("a shard");
            match (need.check(&group, fill), expected) {
                (Ok(()), None) => {}
                (Err(failure), Some(reason)) if failure.message.contains(reason) => {}
                other => panic!("{other:?}"),
            }
        }
    }
}
