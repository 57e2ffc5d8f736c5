//! Limits the memory of the puts that routers have not answered yet.
//!
//! The node's own budget counts only the commands for its own log. Routed puts therefore count
//! toward a separate budget for each target group. With a single shared budget, the puts to a
//! failed group would fill it and delay the puts to all other groups.
//!
//! Only a connection's first unanswered request is counted here. The target of a later put is
//! unknown while its body is read, because a `use` may precede it. The frontend limits those puts.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use trellis_types::GroupId;

use crate::{
    SessionRequest,
    budget::{Budget, Charge},
};

/// The group that accepts a put, or `None` while its tube is being reassigned.
type Target = Option<GroupId>;

/// A node's memory budgets for unanswered puts, one for each Raft group that puts are routed to.
pub(crate) struct PutBudgets {
    bytes_max: usize,
    by_target: Mutex<BTreeMap<Target, Arc<Budget>>>,
}

impl PutBudgets {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            by_target: Mutex::default(),
        }
    }

    fn get(&self, target: Target) -> Arc<Budget> {
        let mut by_target = self.by_target.lock();
        let new_budget = || Arc::new(Budget::new(self.bytes_max));
        by_target.entry(target).or_insert_with(new_budget).clone()
    }
}

/// Tracks what one connection has charged to the memory budgets for routed puts. The connection's
/// session handle and router task share this value.
pub(crate) struct PutAccount {
    target: Target,
    budget: Arc<Budget>,
    unanswered: usize,
    /// The budget charge for the body of the first unanswered request, if that request has a body.
    charge: Option<Charge>,
}

impl PutAccount {
    pub(crate) fn new(budgets: &PutBudgets, target: Target) -> Self {
        Self {
            target,
            budget: budgets.get(target),
            unanswered: 0,
            charge: None,
        }
    }

    /// Returns the budget toward which the connection's next put would count.
    pub(crate) fn next_budget(&self) -> Option<Arc<Budget>> {
        (self.unanswered == 0).then(|| self.budget.clone())
    }

    pub(crate) fn on_submit(&mut self, requests: &[SessionRequest]) {
        if self.unanswered == 0
            && let Some(first) = requests.first()
            && let bytes @ 1.. = first.properties().body_bytes
        {
            self.charge = Some(Charge::new(self.budget.clone(), bytes));
        }
        self.unanswered += requests.len();
    }

    pub(crate) fn on_replies(&mut self, count: usize) {
        if count > 0 {
            self.charge = None;
            self.unanswered = self.unanswered.saturating_sub(count);
        }
    }

    pub(crate) fn set_target(&mut self, budgets: &PutBudgets, target: Target) {
        if self.target != target {
            (self.target, self.budget) = (target, budgets.get(target));
        }
    }
}

#[cfg(test)]
mod tests {
    use trellis_types::{Priority, Seconds};
    use trellis_wire::beanstalk::Request;

    use super::*;

    const FAILED: Target = Some(GroupId(1));
    const HEALTHY: Target = Some(GroupId(2));

    fn put(bytes: usize) -> SessionRequest {
        SessionRequest::Beanstalk(Request::Put {
            priority: Priority(0),
            delay: Seconds(0),
            ttr: Seconds(60),
            body: vec![0; bytes].into(),
        })
    }

    fn must_wait(account: &PutAccount) -> bool {
        let budget = account.next_budget();
        budget.is_some_and(|budget| !budget.has_capacity())
    }

    #[test]
    fn unanswered_puts_delay_only_the_puts_to_their_group() {
        let budgets = PutBudgets::new(1_000);
        let mut producer = PutAccount::new(&budgets, FAILED);
        let mut other = PutAccount::new(&budgets, FAILED);
        producer.on_submit(&[put(1_000)]);
        producer.on_replies(0);
        assert!(must_wait(&other));

        other.set_target(&budgets, HEALTHY);
        assert!(!must_wait(&other));

        other.set_target(&budgets, FAILED);
        producer.on_replies(1);
        assert!(!must_wait(&other));
    }

    #[test]
    fn puts_behind_a_blocked_reserve_do_not_keep_other_puts_out() {
        let budgets = PutBudgets::new(1_000);
        let mut worker = PutAccount::new(&budgets, HEALTHY);
        worker.on_submit(&[SessionRequest::Beanstalk(Request::Reserve), put(1_000)]);
        worker.on_submit(&[put(1_000)]);
        assert!(!must_wait(&PutAccount::new(&budgets, HEALTHY)));
    }
}
