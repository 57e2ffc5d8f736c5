//! Interrupts an import at a known point, by stalling its connection to the target.

use std::{
    fs,
    io::{self, Read as _},
    net::{Shutdown, TcpListener, TcpStream},
    os::unix::process::CommandExt as _,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use rustix::process::{Pid, Signal, kill_process_group};
use trellis_testkit::wait_until_within;

use super::machine::{Machine, TIMEOUT};

/// More than an import's first batch of the tests' jobs, and less than two hundred of them.
const RELAYED_BYTES: u64 = 5_000;

/// Makes the host name `name` lead from `machine` to the address `host`.
pub(super) fn resolve(machine: &Machine, name: &str, host: &str) {
    let path = machine.path("/etc/hosts");
    let hosts = fs::read_to_string(&path).expect("a file");
    let others = hosts
        .lines()
        .filter(|line| !line.ends_with(&format!(" {name}")));
    let others: Vec<_> = others.collect();
    fs::write(path, format!("{}\n{host} {name}\n", others.join("\n"))).expect("a file");
}

/// Runs `script`, and kills it once it has sent [`RELAYED_BYTES`] on one connection to the host
/// `name`. Afterwards that name leads directly to `target`. A test can call this only once.
pub(super) fn kill_while_sending(machine: &Machine, script: &str, name: &str, target: &Machine) {
    let listener = TcpListener::bind("10.0.0.100:11300").expect("a listener");
    let has_stalled = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&has_stalled);
    let address = target.address();
    thread::spawn(move || {
        for client in listener.incoming() {
            let client = client.expect("a connection");
            let server = TcpStream::connect(address).expect("a connection");
            let flag = Arc::clone(&flag);
            thread::spawn(move || relay(&client, &server, &flag));
        }
    });
    resolve(machine, name, "10.0.0.100");
    let mut child = machine
        .command(script)
        .process_group(0)
        .spawn()
        .expect("nsenter runs");
    wait_until_within(TIMEOUT, "the import to stall", || {
        has_stalled
            .load(Ordering::Relaxed)
            .then_some(())
            .ok_or("it has sent too little")
    });
    kill_process_group(Pid::from_child(&child), Signal::KILL).expect("the import is running");
    child.wait().expect("the import ends");
    resolve(machine, name, &target.host());
}

fn relay(mut client: &TcpStream, mut server: &TcpStream, has_stalled: &AtomicBool) {
    // Errors only mean that the import has ended.
    thread::scope(|scope| {
        scope.spawn(move || io::copy(&mut server, &mut client));
        let sent = io::copy(&mut client.take(RELAYED_BYTES), &mut server);
        if sent.is_ok_and(|bytes| bytes == RELAYED_BYTES) {
            has_stalled.store(true, Ordering::Relaxed);
            let _ = io::copy(&mut client, &mut io::sink());
        }
        let _ = server.shutdown(Shutdown::Both);
    });
}
