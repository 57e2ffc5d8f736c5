//! Decides whether a client has a share of memory and disk, and which tubes count toward it.

use std::collections::BTreeSet;

use trellis_api::{permissions::Permissions, tokens::Access};
use trellis_types::QueuePattern;

/// The names and prefixes of the tubes into which a client may put jobs. None covers another.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Patterns(Vec<String>);

impl Patterns {
    pub(super) fn of(permissions: &Permissions) -> Self {
        let all: BTreeSet<String> = permissions.patterns(Access::Produce).collect();
        let is_widest = |pattern: &&String| {
            !all.iter()
                .any(|other| other != *pattern && QueuePattern::new(other).matches(pattern))
        };
        Self(all.iter().filter(is_widest).cloned().collect())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    fn cover(&self, pattern: &str) -> bool {
        self.iter()
            .any(|own| QueuePattern::new(own).matches(pattern))
    }

    fn cover_all(&self, other: &Self) -> bool {
        other.iter().all(|pattern| self.cover(pattern))
    }
}

/// The clients that have the same patterns, and must leave space for other clients.
pub(super) struct Team {
    own: Vec<String>,
    /// The patterns into which another team may put jobs too.
    shared: Vec<String>,
}

impl Team {
    /// Returns `None` if none of the `producers` may put jobs outside `patterns`.
    pub(super) fn new(patterns: &Patterns, producers: &BTreeSet<Patterns>) -> Option<Self> {
        if producers.iter().all(|other| patterns.cover_all(other)) {
            return None;
        }
        let (shared, own) = patterns.0.iter().cloned().partition(|pattern| {
            producers
                .iter()
                .any(|other| other.cover(pattern) && !other.cover_all(patterns))
        });
        Some(Self { own, shared })
    }

    /// Returns the patterns that count toward the share for a put into `tube`.
    ///
    /// A shared pattern counts only for puts into it. For example, if two teams may put into
    /// `mail`, one team's backlog there must not stop the other team's own tubes.
    pub(super) fn counted_for<'a>(&'a self, tube: &'a str) -> impl Iterator<Item = &'a str> {
        let shared = self
            .shared
            .iter()
            .filter(move |pattern| QueuePattern::new(pattern).matches(tube));
        self.own.iter().chain(shared).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn team(rights: &[&str], other: &[&str]) -> Option<Team> {
        let patterns = |rights: &[&str]| Patterns::of(&Permissions::parse(rights).expect("valid"));
        Team::new(
            &patterns(rights),
            &[patterns(rights), patterns(other)].into(),
        )
    }

    #[test]
    fn space_is_kept_only_for_a_client_that_can_put_elsewhere() {
        for other in [
            "admin:a-*",
            "produce:a-1",
            "produce:a-1*",
            "read",
            "consume",
        ] {
            assert!(team(&["produce:a-*"], &[other]).is_none(), "{other}");
        }
        for other in ["produce:a", "produce:a*", "admin:b-*", "produce", "admin"] {
            assert!(team(&["produce:a-*"], &[other]).is_some(), "{other}");
            assert!(team(&["produce"], &[other]).is_none(), "{other}");
        }
    }

    #[test]
    fn a_shared_tube_counts_only_for_puts_into_it() {
        let rights = ["produce:a-*", "admin:a-1", "produce:b", "produce:mail"];
        let team = team(&rights, &["produce:c-*", "produce:mail"]).expect("a team");
        assert!(team.counted_for("a-1").eq(["a-*", "b"]));
        assert!(team.counted_for("mail").eq(["a-*", "b", "mail"]));
    }
}
