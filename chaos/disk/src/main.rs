//! `trellis-chaos-disk`: mounts a faulty file system, or runs test scenarios with nodes on such file systems.

use std::{
    io::{Read, Write},
    os::unix::net::UnixListener,
    path::PathBuf,
    process::ExitCode,
    sync::{Arc, atomic::AtomicU64},
};

use anyhow::Context;
use clap::{Parser, Subcommand};
use fuser::{Config, MountOption, SessionACL};
use parking_lot::Mutex;
use rustix::mount::{UnmountFlags, unmount};
use trellis_chaos_disk::{
    control,
    disk::{Disk, EntrySyncMode},
    fault::Rules,
    faulty_fs::{FaultyFs, IoCounters},
    fuse::FuseAdapter,
    scenario,
};

#[derive(Parser)]
#[command(version, about)]
struct Args {
    #[command(subcommand)]
    what: CliCommand,
}

#[derive(Subcommand)]
enum CliCommand {
    /// Mount an empty disk; it ends with its standard input.
    Mount {
        /// An empty folder.
        at: PathBuf,
        /// Where durable bytes lie; an empty folder on the disk beneath.
        #[arg(long)]
        objects: PathBuf,
        /// Where orders are taken.
        #[arg(long)]
        socket: PathBuf,
        /// Each sync also waits for the disk beneath.
        #[arg(long)]
        sync_beneath: bool,
    },
    /// Tell stories of a cluster of three on such disks; each ends with one line of JSON.
    Story(scenario::Args),
}

fn main() -> anyhow::Result<ExitCode> {
    let passed = match Args::parse().what {
        CliCommand::Mount {
            at,
            objects,
            socket,
            sync_beneath,
        } => mount(at, objects, socket, sync_beneath).map(|()| true)?,
        CliCommand::Story(args) => scenario::run(&args)?,
    };
    Ok(if passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

fn mount(
    mount_point: PathBuf,
    backing_dir: PathBuf,
    socket: PathBuf,
    sync_backing_files: bool,
) -> anyhow::Result<()> {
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
        .with_context(|| format!("can't take orders at {}", socket.display()))?;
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
        .with_context(|| format!("can't mount at {}", mount_point.display()))?;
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
