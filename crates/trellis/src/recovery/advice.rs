//! The next steps that the commands for a data directory print.

use std::path::Path;

use nix::unistd::{Uid, User, geteuid};
use trellis_queue::FEATURE_LEVEL;
use trellis_types::{manual_link, shell_word};

use crate::args::ServeArgs;

/// Returns the name of a user, or `None` if it has no account, as is usual in a container.
pub(crate) fn user_name(user: u32) -> Option<String> {
    let account = User::from_uid(Uid::from_raw(user)).ok()??;
    Some(account.name)
}

/// Returns the shell command that runs `trellis WORDS` as the current user, with the configuration
/// file and the flags in `args`.
pub(crate) fn command(words: &str, args: &ServeArgs) -> String {
    let user = geteuid();
    let mut line = match user_name(user.as_raw()) {
        Some(name) if !user.is_root() => format!("sudo -u {} trellis {words}", shell_word(name)),
        _ => format!("trellis {words}"),
    };
    if let Some(config) = &args.config {
        line.push_str(&format!(" --config {}", shell_word(config.display())));
    }
    for (flag, key, value) in args.overrides().unwrap_or_default() {
        line.push_str(&match flag.as_str() {
            "--set" => format!(" --set {}", shell_word(format!("{key}={value}"))),
            "-V" | "-VV" => format!(" {flag}"),
            _ => format!(" {flag} {}", shell_word(value)),
        });
    }
    line
}

/// Returns the command that rebuilds the node in `dir` without any check.
pub(crate) fn forced_rebuild(dir: &Path) -> String {
    let args = ServeArgs {
        data_dir: Some(dir.to_owned()),
        ..ServeArgs::default()
    };
    command("rebuild --force", &args)
}

/// Says how to undo a rebuild. It follows a sentence that names the moved data.
pub(crate) fn undo_rebuild() -> String {
    format!(
        "to put it back, move its files except `quarantine` into the data directory, which must contain no node ({})",
        manual_link("docs/operations/troubleshooting.md#undo-a-rebuild")
    )
}

/// Warns that a rebuild may have moved jobs aside that the remaining cluster lacks.
pub(crate) fn newer_jobs() -> String {
    format!(
        "the old data may have the only copy of newer jobs, such as those put after a backup; do not delete it before \
         you have salvaged them ({})",
        manual_link("docs/operations/troubleshooting.md#two-clusters-after-a-restore-or-recovery")
    )
}

/// Points to the data that rebuilds have moved aside in `dir`, if there is any.
pub(crate) fn moved_data(dir: &Path) -> Option<String> {
    let nodes = trellis_store::moved_nodes(dir);
    if nodes.is_empty() {
        return None;
    }
    let paths: Vec<_> = nodes.iter().map(|path| path.to_string_lossy()).collect();
    Some(format!(
        "a rebuild has moved earlier data to {}; {}",
        paths.join(" and "),
        undo_rebuild()
    ))
}

/// Returns a line about the feature level of a new cluster whose data had `level`.
pub(crate) fn new_level(level: u32) -> String {
    if level < FEATURE_LEVEL {
        format!(
            "this raises the feature level from {level} to {FEATURE_LEVEL}, so releases without that level cannot run \
             the new cluster; a rollback then needs an earlier backup, restored with the earlier release\n"
        )
    } else {
        format!(
            "the feature level is {FEATURE_LEVEL}, so releases without that level cannot run the new cluster\n"
        )
    }
}

/// Returns the steps that follow a restore or a recovery of the node `name`.
pub(crate) fn complete_cluster(name: &str, args: &ServeArgs) -> String {
    // The flags describe only this node, but the others usually have their file at the same path.
    let others = ServeArgs {
        config: args.config.clone(),
        ..ServeArgs::default()
    };
    format!(
        "run this command on ONE machine only; on another, it would create a second cluster with the same jobs. Next:\n\
         1. start {name} with its service, or with `{}`\n\
         2. start the other nodes with empty directories; once {name} is ready, `{}` empties that of a stopped node\n\
         3. repeat `trellis member list` until it shows all your nodes as voters; a node that initial_members does not \
         list waits for `trellis member add HOST:PORT`, and `trellis status` on it says what to do\n\
         4. if you use webhooks or schedules, run `trellis outgoing resume`\n",
        command("serve", args),
        command("rebuild --data-dir DIR", &others),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_command_keeps_its_settings_in_a_shell() {
        let args = ServeArgs {
            config: Some("/etc/it's here".into()),
            data_dir: Some("$HOME; x".into()),
            set: vec!["peer_tls=required".to_owned()],
            ..ServeArgs::default()
        };
        let words = shlex::split(&command("recover", &args)).unwrap().join("|");
        let expected =
            "recover|--config|/etc/it's here|--set|peer_tls=required|--data-dir|$HOME; x";
        assert!(words.ends_with(expected), "{words}");
    }
}
