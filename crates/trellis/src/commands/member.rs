//! `trellis member`: lists and changes the members of a cluster.

use std::path::Path;

use serde_json::json;
use trellis_api::admin::Members;
use trellis_cli::{
    admin::status::{member_table, print_result},
    output::print,
};
use trellis_rpc::ClusterId;
use trellis_store::StoredIdentity;

use crate::{
    args::MemberCommand,
    exit::{Exit, Failure},
    serve::{process::restrict_umask, storage},
};

/// Runs the subcommands of `trellis member`.
pub(super) fn run(command: MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::List { admin, json } => {
            let response = admin.connect()?.get("/v1/members")?;
            if json {
                print(&format!("{:#}\n", response.into_result()?));
            } else {
                let Members { members } = response.parse()?;
                print(&member_table(&members));
            }
            Ok(())
        }
        MemberCommand::Add { address, admin } => {
            let body = json!({ "address": address });
            print_result(admin.connect()?.post("/v1/members", &body)?)
        }
        MemberCommand::Trust { address, admin } => {
            let body = json!({ "address": address });
            print_result(admin.connect()?.post("/v1/trust", &body)?)
        }
        MemberCommand::Remove {
            member,
            force,
            admin,
        } => {
            // The argument is inserted into a URL path without escaping.
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
            if member.is_empty() || !member.bytes().all(is_allowed) {
                return Err(Failure::new(
                    Exit::Usage,
                    format!(
                        "invalid MEMBER {member:?}; expected a name or an ID (16 hexadecimal digits)"
                    ),
                ));
            }
            let path = format!("/v1/members/{member}?force={force}");
            let cluster = admin.connect()?;
            loop {
                let response = cluster.delete(&path)?;
                // The member's drain can outlast a request.
                if response.status != 504 {
                    return print_result(response);
                }
            }
        }
        MemberCommand::TransferLeader { member, admin } => {
            let body = json!({ "to": member });
            print_result(admin.connect()?.post("/v1/transfer-leader", &body)?)
        }
        MemberCommand::Unbind {
            new_cluster: Some(id),
            data_dir: Some(dir),
            force,
            ..
        } => bind_copied_dir(&dir, &id, force),
        MemberCommand::Unbind { admin, .. } => {
            print_result(admin.connect()?.post("/v1/unbind", &json!({}))?)
        }
    }
}

/// Binds the node in a copied data directory to the cluster `id`, or to a new random cluster ID if
/// `id` is empty.
fn bind_copied_dir(dir: &Path, id: &str, force: bool) -> Result<(), Failure> {
    let cluster = match id {
        "" => ClusterId(rand::random::<u128>().max(1)),
        id => ClusterId::parse(&id.to_lowercase())
            .filter(|cluster| *cluster != ClusterId::NONE)
            .ok_or_else(|| {
                let reason =
                    format!("invalid --new-cluster {id:?}; expected 32 hexadecimal digits");
                Failure::new(Exit::Usage, reason)
            })?,
    };
    let identity = trellis_store::read_identity(dir);
    let original = identity.as_ref().and_then(StoredIdentity::original_cluster);
    let is_undo = original == Some(cluster);
    let is_member = identity.is_some_and(|identity| identity.has_run_in(dir));
    if is_member && !is_undo && !force {
        let reason = format!(
            "the node has run in {}, so this seems to be a member's own directory, and its cluster would lose that \
             member; check the machine and --data-dir; if this is a copy, pass --force",
            dir.display()
        );
        return Err(Failure::new(Exit::DataDir, reason));
    }
    restrict_umask();
    trellis_store::bind_copy(dir, cluster).map_err(storage::open_failure)?;
    if is_undo {
        print(&format!(
            "the node in {} now belongs to cluster {cluster}, as it did before; you can start it\n",
            dir.display()
        ));
        return Ok(());
    }
    print(&format!(
        "the node in {} now belongs to cluster {cluster}: repeat this for the other copied directories with \
         `--new-cluster={cluster}`, then start all nodes with their new addresses in initial_members\n",
        dir.display()
    ));
    if let Some(original) = original {
        print(&format!(
            "if this directory is not a copy, undo the change before its node starts: repeat the command with \
             `--new-cluster={original}`\n"
        ));
    }
    Ok(())
}
