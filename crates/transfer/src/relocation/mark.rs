//! Marks a move in the cluster, so that a command with another directory can see it (ADR 0044).
//!
//! The mark of a move of `tenant-a*` is a placement rule such as `trellis-move.5f3a9c01.tenant-a*`,
//! which matches no real tube. A mark on a queue would have a gap, because no queue exists between
//! its deletion in the old shard and its creation in the new one.

use serde::{Deserialize, Serialize};
use serde_json::json;
use trellis_api::admin::{GroupsOverview, ListedRule};
use trellis_cli::{
    client::ClientError,
    exit::{Exit, Failure},
};
use trellis_queue::hold_rule;
use trellis_types::{GroupId, QueuePattern, limits::TUBE_NAME_BYTES_MAX, manual_link, shell_word};

use super::remote::{Remote, temporary};

const PREFIX: &str = "trellis-move.";

/// The pattern of the rule that marks one move, or that is its hold.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Mark(String);

impl Mark {
    pub(super) fn new(pattern: &str) -> Self {
        let mut rule = format!("{PREFIX}{:08x}.{pattern}", rand::random::<u32>());
        if rule.len() > TUBE_NAME_BYTES_MAX {
            // A shorter prefix covers all the tubes of the pattern.
            rule.truncate(TUBE_NAME_BYTES_MAX - 1);
            rule.push('*');
        }
        Self(rule)
    }

    /// Returns the rule with which the new shards refuse producers until the import ends (ADR
    /// 0044).
    pub(super) fn hold(pattern: &str) -> Self {
        Self(hold_rule(pattern))
    }

    pub(super) fn is_listed(&self, overview: &GroupsOverview) -> bool {
        overview.rules.iter().any(|rule| rule.pattern == self.0)
    }

    /// Adds the mark, and returns the rules at a moment when they include it. Those also include
    /// every earlier mark, so of two moves that start together, at least one sees the other.
    pub(super) fn add(
        &self,
        remote: &Remote,
        groups: &[GroupId],
    ) -> Result<GroupsOverview, Failure> {
        self.place(remote, groups)
    }

    pub(super) fn remove(&self, remote: &Remote) -> Result<(), Failure> {
        self.place(remote, &[]).map(drop)
    }

    /// Requests the placement until the rules show it. Without `groups`, it removes the rule.
    fn place(&self, remote: &Remote, groups: &[GroupId]) -> Result<GroupsOverview, Failure> {
        let body = json!({ "pattern": self.0, "groups": groups });
        let is_done = |overview: &GroupsOverview| match overview
            .rules
            .iter()
            .find(|rule| rule.pattern == self.0)
        {
            Some(rule) => rule.groups == groups,
            None => groups.is_empty(),
        };
        let attempt = || -> Result<GroupsOverview, ClientError> {
            let overview = remote.read_settled_overview()?;
            if is_done(&overview) {
                return Ok(overview);
            }
            let response = remote.admin.post("/v1/routing", &body)?;
            let is_denied = matches!(response.status, 401 | 403);
            match response.into_result() {
                Err(failure) if is_denied => return Err(failure.into()),
                Err(failure) => return Err(temporary(failure.message)),
                Ok(_) => {}
            }
            remote
                .wait_for_overview(is_done)?
                .ok_or_else(|| temporary("this node does not have the latest placement rules"))
        };
        Ok(remote.retry(attempt)?)
    }
}

/// Fails if a move other than `own` is marked, and could have a tube of `pattern`.
pub(super) fn check_no_other(
    overview: &GroupsOverview,
    pattern: &str,
    own: Option<&Mark>,
) -> Result<(), Failure> {
    for rule in &overview.rules {
        let is_own = own.is_some_and(|mark| mark.0 == rule.pattern);
        if let Some(other) = moved_pattern(&rule.pattern)
            && !is_own
            && overlap(pattern, other)
        {
            let reason = format!(
                "another move of {other} is under way or was interrupted, and its directory may hold the only copy \
                 of some jobs. To finish it, repeat its command with its own --dir. Only if that directory is \
                 lost, follow {}, which ends with `trellis tubes unplace {}`",
                manual_link("docs/operations/sharding.md#if-the-directory-is-lost"),
                shell_word(&rule.pattern)
            );
            return Err(Failure::new(Exit::Failed, reason));
        }
    }
    Ok(())
}

/// Counts the marked moves other than `own` that bring jobs to `group`.
pub(super) fn count_others(overview: &GroupsOverview, group: GroupId, own: Option<&Mark>) -> u64 {
    let is_other = |rule: &&ListedRule| {
        moved_pattern(&rule.pattern).is_some() && own.is_none_or(|mark| mark.0 != rule.pattern)
    };
    let others = overview.rules.iter().filter(is_other);
    others.filter(|rule| rule.groups.contains(&group)).count() as u64
}

fn moved_pattern(rule: &str) -> Option<&str> {
    let (_id, pattern) = rule.strip_prefix(PREFIX)?.split_once('.')?;
    Some(pattern)
}

/// Whether some name matches both patterns.
fn overlap(one: &str, other: &str) -> bool {
    QueuePattern::new(one).matches(other) || QueuePattern::new(other).matches(one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_refuses_only_the_moves_that_could_share_a_tube() {
        let long = "x".repeat(TUBE_NAME_BYTES_MAX);
        for (marked, started, is_refused) in [
            ("a.*", "a.*", true),
            ("a.*", "a.mail", true),
            ("a.mail", "a.*", true),
            ("a.b*", "*", true),
            ("a", "a*", true),
            (&long, &long, true),
            ("a.*", "b.*", false),
            ("a", "ab", false),
            ("a", "ab*", false),
        ] {
            let mark = Mark::new(marked);
            assert!(mark.0.len() <= TUBE_NAME_BYTES_MAX);
            let rules = json!({ "rules": [{ "pattern": mark.0, "groups": [1] }] });
            let overview = serde_json::from_value(rules).expect("an overview");
            let result = check_no_other(&overview, started, None);
            assert_eq!(result.is_err(), is_refused, "{marked} and {started}");
            assert!(check_no_other(&overview, started, Some(&mark)).is_ok());
        }
    }
}
