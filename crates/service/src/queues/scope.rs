//! Decides which tubes a list and its totals cover.

use trellis_node::UnusedTubes;
use trellis_queue::Machine;
use trellis_types::TubeName;

/// The tubes of this group that a caller sees.
#[derive(Clone, Copy)]
pub struct TubeScope<'a> {
    /// Returns whether the caller may see a tube. `None` allows all tubes.
    pub visible: Option<&'a dyn Fn(&str) -> bool>,
    /// The tubes that beanstalkd would have removed. They are neither listed nor counted.
    pub unused: &'a UnusedTubes,
}

impl TubeScope<'_> {
    pub(super) fn is_visible(&self, tube: &TubeName) -> bool {
        self.visible.is_none_or(|visible| visible(tube.as_str()))
    }

    /// Whether this group lists an existing tube for the callers that may see it.
    pub(super) fn is_listed(&self, machine: &Machine, tube: &TubeName) -> bool {
        !belongs_to_other_group(machine, tube) && !self.unused.hides(machine, tube)
    }
}

/// Whether another group owns the tube and this group has none of its jobs. The tube then exists
/// here only because clients refer to it.
fn belongs_to_other_group(machine: &Machine, tube: &TubeName) -> bool {
    let Some(table) = machine.routing() else {
        return false;
    };
    let has_jobs = || {
        let view = machine.tube(tube, machine.now());
        view.is_some_and(|counts| {
            counts.ready + counts.delayed + counts.reserved + counts.buried > 0
        })
    };
    table.owner(tube) != machine.group() && !has_jobs()
}
