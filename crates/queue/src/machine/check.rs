use super::{
    Machine,
    image::{BadImage, ensure},
};

impl Machine {
    /// Verifies the machine's own invariants: its rows are a sound image, and every index, count,
    /// due moment and the digest are what that image asks for.
    ///
    /// Builds a second machine, so it costs as much as loading one: for tests, and for a node that
    /// doubts itself.
    ///
    /// # Errors
    ///
    /// Names the first that is broken.
    pub fn check(&self) -> Result<(), String> {
        let sound = Self::load(self.rows()).map_err(|bad| bad.0)?;
        let parts = [
            (
                "rows were modified between applies",
                self.touched.is_empty(),
            ),
            (
                "the counters differ from their row",
                self.meta == sound.meta,
            ),
            (
                "the pages of jobs are out of order",
                self.jobs == sound.jobs,
            ),
            (
                "the reservations differ from the reserved jobs",
                self.holds == sound.holds && self.holders == sound.holders,
            ),
            (
                "the unseen reservations differ from those of the jobs",
                self.unseen == sound.unseen,
            ),
            (
                "the trailers differ from those of the jobs",
                self.trailers == sound.trailers,
            ),
            (
                "the indexes of a tube differ from its jobs",
                self.tubes == sound.tubes,
            ),
            ("the names differ from the tubes", self.names == sound.names),
            (
                "the highest runs differ from their rows",
                self.runs == sound.runs,
            ),
            (
                "sessions, wait lists or references differ",
                self.origins == sound.origins,
            ),
            (
                "the timers differ from the state that they are derived from",
                self.due == sound.due,
            ),
            (
                "the routing table differs from its row",
                self.routing == sound.routing,
            ),
            (
                "the message metadata differs from its rows",
                self.attributes == sound.attributes && self.dead_letters == sound.dead_letters,
            ),
            (
                "the message groups differ from their messages",
                self.lanes == sound.lanes,
            ),
            (
                "deduplication records or documents differ from their rows",
                self.memos == sound.memos && self.documents == sound.documents,
            ),
            (
                "the history segments differ from their rows",
                self.segments == sound.segments,
            ),
            (
                "work is pending between applies",
                self.changed_lanes.is_empty()
                    && self.changed_turns.is_empty()
                    && self.freed.is_empty()
                    && self.returned_expired.is_empty()
                    && self.pulled == 0
                    && self.report == sound.report,
            ),
            (
                "a counter differs from the actual count",
                self.counts == sound.counts,
            ),
            (
                "the digest is not the sum of the rows",
                self.sum == sound.sum,
            ),
        ];
        match parts.iter().find(|(_, holds)| !holds) {
            Some((breach, _)) => Err((*breach).to_owned()),
            None => self.check_queues().map_err(|bad| bad.0),
        }
    }

    /// What holds between any two entries, beyond each row being sound by itself.
    pub(super) fn check_settled(&self) -> Result<(), BadImage> {
        for tube in self.tubes.values() {
            ensure(tube.is_wanted(), || {
                format!("the tube {} is unused but was not removed", tube.name)
            })?;
        }
        for (origin, live) in &self.origins {
            for name in live.lines.names() {
                let offered = self
                    .tube_named(name)
                    .and_then(|tube| self.next_to_deliver(tube));
                ensure(live.suspended || offered.is_none(), || {
                    format!("a session of {origin} waits for {name} beside a ready job")
                })?;
            }
        }
        Ok(())
    }
}
