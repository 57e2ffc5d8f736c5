//! Tracks the tubes of a connection, so that `use`, `watch` and `ignore` are sent only when needed.

use trellis_checker::history::Call;
use trellis_types::TubeName;
use trellis_wire::beanstalk::{Reply, Request};

use super::NoReplyError;

/// The tube that a connection uses and the tubes that it watches.
#[derive(Debug)]
pub(super) struct TubeSelection {
    used: TubeName,
    watched: Vec<TubeName>,
}

impl Default for TubeSelection {
    /// Returns the state of a new connection.
    fn default() -> Self {
        Self {
            used: TubeName::default_tube(),
            watched: vec![TubeName::default_tube()],
        }
    }
}

impl TubeSelection {
    /// Returns the requests that must precede `call` to select its tubes.
    ///
    /// The selection is updated at once. The caller must abandon the connection unless each reply
    /// passes [`Self::check_reply`].
    #[must_use]
    pub(super) fn requests_before(&mut self, call: &Call) -> Vec<Request> {
        match call {
            Call::Put { tube, .. }
            | Call::Kick { tube, .. }
            | Call::PeekReady { tube }
            | Call::PeekDelayed { tube }
            | Call::PeekBuried { tube }
                if self.used != *tube =>
            {
                self.used = tube.clone();
                vec![Request::Use(tube.clone())]
            }
            Call::Reserve { tubes, .. } => self.watch(tubes),
            _ => Vec::new(),
        }
    }

    /// Returns the requests that make the connection watch exactly `tubes`. Like
    /// [`Self::requests_before`], it updates the selection at once.
    #[must_use]
    pub(super) fn watch(&mut self, tubes: &[TubeName]) -> Vec<Request> {
        let watched = std::mem::replace(&mut self.watched, tubes.to_vec());
        let added = tubes.iter().filter(|tube| !watched.contains(tube));
        let removed = watched.iter().filter(|tube| !tubes.contains(tube));
        // Add tubes before ignoring others, because a connection must always watch at least one.
        added
            .cloned()
            .map(Request::Watch)
            .chain(removed.cloned().map(Request::Ignore))
            .collect()
    }

    /// Checks the reply to `use`, `watch` or `ignore`.
    pub(super) fn check_reply(reply: &Reply) -> Result<(), NoReplyError> {
        match reply {
            Reply::Using(_) | Reply::Watching(_) => Ok(()),
            other => Err(NoReplyError::Closed(format!(
                "use, watch or ignore was answered {other:?}"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tube(name: &str) -> TubeName {
        TubeName::parse(name.as_bytes()).expect("a name")
    }

    #[test]
    fn only_changes_of_tubes_are_requested() {
        let mut tubes = TubeSelection::default();
        let kick = Call::Kick {
            tube: tube("a"),
            bound: 1,
        };
        assert_eq!(tubes.requests_before(&kick), [Request::Use(tube("a"))]);
        assert_eq!(tubes.requests_before(&kick), []);

        let [a, b, default] = ["a", "b", "default"].map(tube);
        assert_eq!(
            tubes.watch(&[a.clone(), b.clone()]),
            [
                Request::Watch(a.clone()),
                Request::Watch(b.clone()),
                Request::Ignore(default)
            ]
        );
        assert_eq!(tubes.watch(&[a.clone(), b.clone()]), []);
        assert_eq!(tubes.watch(&[a]), [Request::Ignore(b)]);
    }
}
