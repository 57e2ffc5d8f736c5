//! The node's Unix process: its umask, parent, user and `pid` file.

use std::fs;

use nix::unistd;

use crate::{
    config::settings::Settings,
    exit::{Exit, Failure},
};

/// Makes the files that this process creates from now on accessible only to its user, because jobs
/// are private data.
pub(crate) fn restrict_umask() {
    use rustix::fs::Mode;
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Asks the kernel to send SIGTERM to this process when `parent` exits.
pub(super) fn die_with_parent(parent: i32) -> Result<(), Failure> {
    use rustix::process::{Signal, getppid, set_parent_process_death_signal};
    let parent_exited = || Failure::new(Exit::System, "the parent process has exited");
    set_parent_process_death_signal(Some(Signal::TERM))
        .map_err(|error| Failure::new(Exit::System, error.to_string()))?;
    // The parent may have exited before the signal was requested.
    match getppid() {
        Some(pid) if pid.as_raw_nonzero().get() == parent => Ok(()),
        _ => Err(parent_exited()),
    }
}

/// Switches to the user `name` and that user's groups.
pub(super) fn become_user(name: &str) -> Result<(), Failure> {
    let to_failure = |reason: String| {
        Failure::new(
            Exit::System,
            format!("cannot switch to user {name}: {reason}"),
        )
    };
    let user = unistd::User::from_name(name)
        .map_err(|error| to_failure(error.to_string()))?
        .ok_or_else(|| to_failure("no such user".to_owned()))?;
    if user.uid == unistd::geteuid() {
        return Ok(());
    }
    let c_name = std::ffi::CString::new(name).map_err(|error| to_failure(error.to_string()))?;
    unistd::initgroups(&c_name, user.gid)
        .and_then(|()| unistd::setgid(user.gid))
        .and_then(|()| unistd::setuid(user.uid))
        .map_err(|error| to_failure(error.to_string()))
}

/// The `pid` file in the data directory, which holds the ID of the process that uses the directory.
/// Dropping this value removes the file.
pub(super) struct PidFile(std::path::PathBuf);

impl PidFile {
    pub(super) fn write(settings: &Settings) -> Result<Self, Failure> {
        let path = settings.data_dir.join("pid");
        fs::write(&path, format!("{}\n", std::process::id())).map_err(|error| {
            Failure::new(
                super::storage::data_dir_exit(&error),
                format!("cannot write {}: {error}", path.display()),
            )
        })?;
        Ok(Self(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // A leftover file is harmless, because it is not what locks the directory.
        let _ = fs::remove_file(&self.0);
    }
}
