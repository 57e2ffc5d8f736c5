//! The simple administrative commands. Most of them send one request to a node's admin port; `rebuild` and `member
//! unbind` can also work directly on a data directory.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use serde_json::json;
use trellis_cli::{
    admin::status::{self, member_table, print_result},
    args::{AdminArgs, NodeArgs},
    output::print,
};
use trellis_rpc::ClusterId;

use crate::{
    args::MemberCommand,
    exit::{Exit, Failure},
    serve::storage,
};

/// Runs `trellis status`.
pub(crate) fn status(admin: &AdminArgs, as_json: bool) -> Result<(), Failure> {
    let status = admin.connect()?.get("/v1/status")?.into_result()?;
    if as_json {
        print(&format!("{status:#}\n"));
    } else {
        print(&status::format_status(&status));
    }
    Ok(())
}

/// Runs `trellis health`, which polls `/readyz` for up to `wait_seconds`.
pub(crate) fn health(admin: &NodeArgs, wait_seconds: u64) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(wait_seconds);
    let last_response = loop {
        // Each attempt uses a new connection, which may reach another node behind the same DNS name.
        let response = admin.connect()?.get("/readyz");
        if response.as_ref().is_ok_and(|reply| reply.status == 200) || Instant::now() >= deadline {
            break response?;
        }
        thread::sleep(Duration::from_millis(250));
    };
    print(&status::format_health(&last_response.body));
    if last_response.status == 200 {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failed, "the node is not ready"))
    }
}

/// Runs `trellis upgrade finish`.
pub(crate) fn finish_upgrade(admin: &AdminArgs) -> Result<(), Failure> {
    print_result(admin.connect()?.post("/v1/upgrade/finish", &json!({}))?)
}

/// Runs `trellis snapshot`.
pub(crate) fn snapshot(admin: &NodeArgs) -> Result<(), Failure> {
    print_result(
        admin
            .connect()?
            .post("/v1/snapshot?wait=true", &json!({}))?,
    )
}

/// Runs `trellis drain` without `--wait`.
pub(crate) fn drain(admin: &NodeArgs) -> Result<(), Failure> {
    print_result(admin.connect()?.post("/v1/drain", &json!({}))?)
}

/// Runs `trellis rebuild`. With `data_dir` it moves the data aside itself, and otherwise it asks the running node to do
/// so.
pub(crate) fn rebuild(
    admin: &NodeArgs,
    data_dir: Option<&Path>,
    force: bool,
) -> Result<(), Failure> {
    let Some(dir) = data_dir else {
        let response = admin.connect()?.post("/v1/rebuild", &json!({}))?;
        return print_result(response);
    };
    if trellis_store::is_only_voter(dir) && !force {
        return Err(Failure::new(
            Exit::Failed,
            format!(
                "the node in {} is the only voter of its cluster and has the only copy of its jobs, so a new member \
                 would start empty; pass --force to move them aside anyway",
                dir.display()
            ),
        ));
    }
    if trellis_store::Quarantine::is_ahead(dir) && !force {
        return Err(Failure::new(
            Exit::Failed,
            format!(
                "the node in {} has the only copy of jobs that the cluster has lost (docs/errors/quarantined.md); \
                 pass --force to move them aside anyway",
                dir.display()
            ),
        ));
    }
    crate::serve::restrict_umask();
    let evidence = trellis_store::rebuild(dir).map_err(storage::open_failure)?;
    print(&format!(
        "moved the data to {}; when restarted with initial_members or join, this node joins its cluster as a new \
         member\n",
        evidence.display()
    ));
    Ok(())
}

/// Runs the subcommands of `trellis member`.
pub(crate) fn member(command: MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::List { admin, json } => {
            let members = admin.connect()?.get("/v1/members")?.into_result()?;
            if json {
                print(&format!("{members:#}\n"));
            } else {
                print(&member_table(&members));
            }
            Ok(())
        }
        MemberCommand::Add { address, admin } => {
            let body = json!({ "address": address });
            print_result(admin.connect()?.post("/v1/members", &body)?)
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
            print_result(admin.connect()?.delete(&path)?)
        }
        MemberCommand::TransferLeader { member, admin } => {
            let body = json!({ "to": member });
            print_result(admin.connect()?.post("/v1/transfer-leader", &body)?)
        }
        MemberCommand::Unbind {
            new_cluster: Some(id),
            data_dir: Some(dir),
            ..
        } => bind_copied_dir(&dir, &id),
        MemberCommand::Unbind { admin, .. } => {
            print_result(admin.connect()?.post("/v1/unbind", &json!({}))?)
        }
    }
}

/// Binds the node in a copied data directory to the cluster `id`, or to a new random cluster ID if `id` is empty.
fn bind_copied_dir(dir: &Path, id: &str) -> Result<(), Failure> {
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
    trellis_store::bind_copy(dir, cluster).map_err(storage::open_failure)?;
    print(&format!(
        "the node in {} now belongs to cluster {cluster}: repeat this for the other copied directories with \
         `--new-cluster={cluster}`, then start all nodes with their new addresses in initial_members\n",
        dir.display()
    ));
    Ok(())
}
