//! Counterexamples: shrinking, replaying and printing the actions that lead to a violation.

use std::fmt;

use super::{Action, Setup, World, drain::drain};

/// A violated invariant, with the actions that lead to it.
#[derive(Clone, Debug)]
pub struct Violation {
    pub setup: Setup,
    /// The trace from the initial state, after shrinking.
    pub actions: Vec<Action>,
    /// A description that starts with the kind of violation and a colon.
    pub message: String,
}

/// Returns the part of a violation's message before the first colon, such as `DUPLICATE`.
pub fn violation_kind(message: &str) -> &str {
    message.split(':').next().unwrap_or(message)
}

impl Violation {
    /// Shortens the trace by removing chunks of decreasing length, as long as a replay still ends
    /// in the same kind of violation.
    pub(crate) fn shrink(mut self) -> Self {
        let kind = violation_kind(&self.message).to_owned();
        let mut chunk_len = self.actions.len();
        while chunk_len > 0 {
            let mut start = 0;
            let mut has_shrunk = false;
            while start < self.actions.len() {
                let mut candidate = self.actions.clone();
                candidate.drain(start..(start + chunk_len).min(candidate.len()));
                match replay(&self.setup, &candidate) {
                    Some((actions, message))
                        if violation_kind(&message) == kind
                            && actions.len() < self.actions.len() =>
                    {
                        self.actions = actions;
                        self.message = message;
                        has_shrunk = true;
                    }
                    _ => start += chunk_len,
                }
            }
            if !has_shrunk {
                chunk_len /= 2;
            }
        }
        self
    }
}

/// Executes those of `actions` that are enabled when their turn comes, then drains the world. If an
/// invariant is violated, returns the executed actions and the message.
fn replay(setup: &Setup, actions: &[Action]) -> Option<(Vec<Action>, String)> {
    let mut world = World::new(setup);
    let mut trace = Vec::new();
    for action in actions {
        if !world.enabled_actions(setup, false).contains(action)
            && !world.enabled_actions(setup, true).contains(action)
        {
            continue;
        }
        trace.push(*action);
        if let Err(message) = world.step(*action, setup) {
            return Some((trace, message));
        }
    }
    let message = drain(world, setup, |_| 0, &mut trace).err()?;
    Some((trace, message))
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.message)?;
        for (node, scripts) in self.setup.scripts.iter().enumerate() {
            for (client, script) in scripts.iter().enumerate() {
                if !script.is_empty() {
                    writeln!(f, "  client {client} of node {node} sends {script:?}")?;
                }
            }
        }
        for (number, action) in self.actions.iter().enumerate() {
            writeln!(f, "  {:>3}. {action:?}", number + 1)?;
        }
        Ok(())
    }
}
