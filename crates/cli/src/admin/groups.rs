//! The `trellis group` commands, and the placement of tubes in groups.

use clap::Subcommand;
use serde_json::{Value, json};
use trellis_api::admin::{GroupsOverview, UnreachableGroup};

use super::status::{StatusSummary, print_result};
use crate::{args::AdminArgs, client::Client, exit::Failure, output::print};

/// Subcommands of `trellis group`.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "flattened arguments have no help text")]
pub enum GroupCommand {
    /// List the shards and the tubes that they own.
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        admin: AdminArgs,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Add a new cluster as a shard.
    ///
    /// The cluster must never have had a job.
    Add {
        /// Peer address of one of its nodes, as HOST:PORT.
        address: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Remove an empty shard.
    ///
    /// The shard must own no tubes and have no jobs. Its number is never reused. If the shard is
    /// lost, first run `trellis group replace --empty`.
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// Shard number.
        group: u16,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Replace a shard with a restored or recovered copy.
    ///
    /// Send it to a node of shard 0. To replace shard 0, send it to a node of each other shard. If
    /// several shards were restored, the order does not matter. The output lists the placement
    /// rules that change, any stranded jobs, and the remaining steps.
    Replace {
        /// Shard number.
        group: u16,
        /// Peer address of a node of the restored cluster, as HOST:PORT.
        address: String,
        /// The cluster is new and empty, because the shard was lost without a backup. Its jobs and
        /// queues are given up.
        #[arg(long)]
        empty: bool,
        /// Proceed even if an address of the current shard accepts connections but does not answer.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

/// Runs a subcommand of `trellis group`.
pub fn run(command: GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List { admin, json } => list(&admin, json),
        GroupCommand::Add { address, admin } => {
            let body = json!({ "address": address });
            print_result(admin.connect()?.post("/v1/groups", &body)?)
        }
        GroupCommand::Remove { group, admin } => {
            print_result(admin.connect()?.delete(&format!("/v1/groups/{group}"))?)
        }
        GroupCommand::Replace {
            group,
            address,
            empty,
            force,
            admin,
        } => {
            let body = json!({ "address": address, "force": force, "empty": empty });
            let path = format!("/v1/groups/{group}");
            print_result(admin.connect()?.put(&path, &body)?)
        }
    }
}

/// Runs `trellis tubes place`, or `unplace` if `groups` is empty.
pub fn place(
    pattern: &str,
    groups: &[u16],
    wait_s: u32,
    force: bool,
    admin: &AdminArgs,
) -> Result<(), Failure> {
    let body = json!({ "pattern": pattern, "groups": groups, "force": force, "wait_s": wait_s });
    print_result(admin.connect()?.post("/v1/routing", &body)?)
}

/// Runs `trellis group list`.
fn list(admin: &AdminArgs, as_json: bool) -> Result<(), Failure> {
    let client = admin.connect()?;
    let response = client.get("/v1/groups")?;
    if as_json {
        let mut overview = response.into_result()?;
        mark_unreachable(&mut overview, &unreachable_groups(&client)?);
        print(&format!("{overview:#}\n"));
    } else {
        let overview = response.parse()?;
        print(&format_groups(&overview, &unreachable_groups(&client)?));
    }
    Ok(())
}

/// Returns the groups that the node cannot reach, or none if it refuses to give its status.
fn unreachable_groups(client: &Client) -> Result<Vec<UnreachableGroup>, Failure> {
    let status: StatusSummary = client.get("/v1/status")?.parse().unwrap_or_default();
    Ok(status.unreachable_groups)
}

/// Adds the field `unreachable`, with the reason, to each unreachable group in `overview`. The
/// overview stays raw JSON, so that fields added by newer servers are preserved.
fn mark_unreachable(overview: &mut Value, unreachable: &[UnreachableGroup]) {
    for UnreachableGroup { group, reason } in unreachable {
        let all = overview["groups"].as_array_mut().into_iter().flatten();
        for listed in all.filter(|listed| listed["group"] == group.0) {
            listed["unreachable"] = json!(reason);
        }
    }
}

fn format_groups(overview: &GroupsOverview, unreachable: &[UnreachableGroup]) -> String {
    let mut text = String::new();
    for listed in &overview.groups {
        let marker = if listed.group == overview.group {
            "  (this node's group)".to_owned()
        } else if let Some(lost) = unreachable.iter().find(|lost| lost.group == listed.group) {
            format!("  (unreachable: {})", lost.reason)
        } else {
            String::new()
        };
        let addresses = listed.addresses.join(", ");
        let level = listed
            .feature_level
            .map_or_else(|| "unknown".to_owned(), |level| level.to_string());
        text += &format!(
            "group {}  {addresses}  feature level {level}{marker}\n",
            listed.group
        );
    }
    for rule in &overview.rules {
        let owners: Vec<String> = rule.groups.iter().map(ToString::to_string).collect();
        let state = if rule.placing { "  (being placed)" } else { "" };
        text += &format!("{}  →  {}{state}\n", rule.pattern, owners.join(", "));
    }
    text + "all other tubes  →  0\n"
}

#[cfg(test)]
mod tests {
    use trellis_types::GroupId;

    use super::*;

    fn lost_group_0() -> [UnreachableGroup; 1] {
        [UnreachableGroup {
            group: GroupId(0),
            reason: "no node responds".to_owned(),
        }]
    }

    #[test]
    fn the_json_list_keeps_unknown_fields() {
        let mut overview = json!({ "groups": [{ "group": 0, "zone": "a" }, { "group": 1 }] });
        mark_unreachable(&mut overview, &lost_group_0());
        assert_eq!(
            overview.to_string(),
            r#"{"groups":[{"group":0,"unreachable":"no node responds","zone":"a"},{"group":1}]}"#
        );
    }

    #[test]
    fn a_list_names_groups_and_their_tubes() {
        let overview = json!({
            "group": 1,
            "groups": [
                { "group": 0, "addresses": ["a:1", "b:1"], "zone": "a" },
                { "group": 1, "addresses": ["c:1"], "feature_level": 6 },
            ],
            "rules": [{ "pattern": "mail*", "groups": [1], "placing": true }],
        });
        let overview = serde_json::from_value(overview).expect("an overview");
        let text = format_groups(&overview, &lost_group_0());
        let expected = "group 0  a:1, b:1  feature level unknown  (unreachable: no node responds)\n\
                        group 1  c:1  feature level 6  (this node's group)\n\
                        mail*  →  1  (being placed)\n\
                        all other tubes  →  0\n";
        assert_eq!(text, expected);
    }
}
