//! The subcommand `mount`, which mounts a faulty file system and serves it until the parent process
//! exits.

use std::{
    io::{Read, Write},
    os::unix::net::UnixListener,
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
};

use anyhow::Context;
use fuser::{Config, MountOption, SessionACL};
use parking_lot::Mutex;
use rustix::mount::{UnmountFlags, unmount};

use crate::{
    control,
    disk::{Disk, EntrySyncMode},
    fault::Rules,
    faulty_fs::{FaultyFs, IoCounters},
    fuse::FuseAdapter,
};

/// The arguments of the subcommand `mount`.
#[derive(Debug, clap::Args)]
pub struct MountArgs {
    /// Empty directory on which to mount the file system.
    mount_point: PathBuf,
    /// Empty directory on a real disk in which to store the durable data.
    #[arg(long, alias = "objects")]
    backing_dir: PathBuf,
    /// Path of the control socket.
    #[arg(long)]
    socket: PathBuf,
    /// Make each sync also wait for the real disk.
    #[arg(long, alias = "sync-beneath")]
    sync_backing_files: bool,
}

/// Mounts an empty file system and serves it. Exits the process when standard input is closed or
/// the command `end` arrives.
pub fn serve(args: MountArgs) -> anyhow::Result<()> {
    let MountArgs {
        mount_point,
        backing_dir,
        socket,
        sync_backing_files,
    } = args;
    // Every file keeps its backing file open, so raise the limit on file descriptors.
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let raised = rustix::process::Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, raised)?;

    let fs = Arc::new(FaultyFs {
        disk: Mutex::new(Disk::new(&backing_dir, EntrySyncMode::Journal)?),
        rules: Mutex::new(Rules::default()),
        counters: IoCounters::default(),
        sync_backing_files,
        power_cuts: AtomicU64::new(0),
    });
    let listener = UnixListener::bind(&socket)
        .with_context(|| format!("cannot listen on {}", socket.display()))?;
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName("trellis-chaos-disk".to_owned()),
        MountOption::NoAtime,
        MountOption::NoDev,
        MountOption::NoSuid,
        MountOption::DefaultPermissions,
    ];
    config.acl = SessionACL::All;
    // Use several threads, so that a read does not wait for a sync.
    config.n_threads = Some(4);
    let session = fuser::spawn_mount(FuseAdapter(fs.clone()), &mount_point, &config)
        .with_context(|| format!("cannot mount at {}", mount_point.display()))?;
    let unmount_and_exit = {
        let mount_point = mount_point.clone();
        move || {
            // Unmount lazily, because a process may still have a file open.
            let _ = unmount(&mount_point, UnmountFlags::DETACH);
            std::process::exit(0);
        }
    };
    control::serve(listener, fs, unmount_and_exit.clone())?;
    println!("mounted");
    std::io::stdout().flush()?;

    // Block until the parent process closes the pipe or dies.
    let mut discarded = [0; 64];
    while matches!(std::io::stdin().read(&mut discarded), Ok(count) if count > 0) {}
    drop(session.notifier());
    unmount_and_exit();
    Ok(())
}
