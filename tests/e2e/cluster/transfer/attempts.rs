//! Tests that a live import uses up no attempts of the jobs that stay in the source.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    process::{Child, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use rustix::process::{Pid, Signal, kill_process};
use trellis_testkit::{Client, stats, wait_until};
use trellis_types::JobId;
use trellis_wire::beanstalk::Request;

use super::{
    beanstalkd, drain, from_to_args, import_command, inventory::read_inventory, join_args,
    run_import,
};

/// Puts jobs with different bodies into the default tube.
pub(super) fn put_ready_jobs(address: SocketAddr, jobs: u64) {
    let mut client = Client::connect(address).expect("the server is listening");
    for number in 0..jobs {
        client.put(&number.to_string(), 0).expect("a job");
    }
}

/// Returns how often each job was reserved that is left of the IDs up to `last`.
pub(super) fn attempts(address: SocketAddr, last: u64) -> Vec<u32> {
    let mut client = Client::connect(address).expect("the server is listening");
    (1..=last)
        .filter_map(|id| client.statistics(&Request::StatsJob(JobId(id))).ok())
        .map(|job| job["reserves"].parse().expect("a number"))
        .collect()
}

fn wait_for_stat(address: SocketAddr, key: &str, minimum: u64) {
    wait_until(key, || {
        let value = stats(address).expect("stats")[key].parse::<u64>();
        match value.expect("a number") {
            value if value < minimum => Err(value),
            _ => Ok(()),
        }
    });
}

/// Starts a relay to `server`, and returns its address. Before it forwards puts, it calls
/// `allows_puts`. If that returns false, it closes the connection instead.
fn relay(server: SocketAddr, allows_puts: impl Fn() -> bool + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let forward = Arc::new(move |client: TcpStream| {
        let server = TcpStream::connect(server).expect("the server is listening");
        for socket in [&client, &server] {
            socket.set_nodelay(true).expect("a socket");
        }
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &server, &mut &client));
            let mut buffer = [0; 8_192];
            while let Ok(count @ 1..) = (&client).read(&mut buffer) {
                let bytes = &buffer[..count];
                let is_blocked = bytes.starts_with(b"put ") && !allows_puts();
                if is_blocked || (&server).write_all(bytes).is_err() {
                    break;
                }
            }
            // The other side may have closed it already.
            let _ = server.shutdown(Shutdown::Both);
        });
    });
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let forward = Arc::clone(&forward);
            thread::spawn(move || forward(client));
        }
    });
    address
}

fn start_import(from: SocketAddr, to: SocketAddr) -> Child {
    let mut command = import_command(&join_args(&from_to_args(from, to), &[]));
    command.stdout(Stdio::null()).spawn().expect("it starts")
}

fn interrupt(import: &Child) {
    kill_process(Pid::from_child(import), Signal::INT).expect("it runs");
}

fn exit_code(mut import: Child) -> Option<i32> {
    import.wait().expect("the test owns it").code()
}

#[test]
fn ctrl_c_costs_no_attempt() {
    const JOBS: u64 = 5_000;
    let old = beanstalkd(&[]);
    let new = beanstalkd(&[]);
    put_ready_jobs(old.address(), JOBS);
    let is_interrupted = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_interrupted);
    let to = relay(new.address(), move || {
        wait_until("the signal", || flag.load(SeqCst).then_some(()).ok_or(()));
        true
    });
    let import = start_import(old.address(), to);
    wait_for_stat(old.address(), "current-jobs-reserved", 1);
    interrupt(&import);
    is_interrupted.store(true, SeqCst);
    assert_eq!(exit_code(import), Some(75));

    let attempts = attempts(old.address(), JOBS);
    assert_eq!(attempts.iter().max(), Some(&0));
    let moved = read_inventory(new.address()).len();
    assert_eq!((attempts.len() + moved) as u64, JOBS);
}

#[test]
fn a_failing_target_gets_the_same_batch_again() {
    let old = beanstalkd(&[]);
    let new = beanstalkd(&[]);
    put_ready_jobs(old.address(), 200);
    let is_repaired = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_repaired);
    let batches = AtomicUsize::new(0);
    let to = relay(new.address(), move || {
        batches.fetch_add(1, SeqCst) == 0 || flag.load(SeqCst)
    });
    let import = start_import(old.address(), to);
    wait_for_stat(old.address(), "cmd-touch", 3 * 64);
    let attempts = attempts(old.address(), 200);
    is_repaired.store(true, SeqCst);
    assert_eq!(exit_code(import), Some(0));
    assert_eq!(attempts, [vec![1; 64], vec![0; 135]].concat());
    assert_eq!(read_inventory(new.address()).len(), 200);
    assert_eq!(read_inventory(old.address()).len(), 0);
}

#[test]
fn waiting_for_a_draining_target_costs_no_attempt() {
    let old = beanstalkd(&[]);
    let new = beanstalkd(&[]);
    put_ready_jobs(old.address(), 100);
    drain(&new);
    let import = start_import(old.address(), new.address());
    // The import lists the source's tubes twice at the start, and then once per retry.
    wait_for_stat(old.address(), "cmd-list-tubes", 4);
    interrupt(&import);
    assert_eq!(exit_code(import), Some(75));
    assert_eq!(attempts(old.address(), 100), [0; 100]);
}

#[test]
fn a_job_that_is_too_large_costs_no_attempt() {
    let old = beanstalkd(&["-z", "100000"]);
    let new = beanstalkd(&[]);
    put_ready_jobs(old.address(), 10);
    let mut client = Client::connect(old.address()).expect("the server is listening");
    client.put(&"x".repeat(70_000), 0).expect("-z allows it");
    put_ready_jobs(old.address(), 100);
    for moved in [10, 0] {
        let outcome = run_import(&join_args(&from_to_args(old.address(), new.address()), &[]));
        assert_eq!(outcome.code, Some(1), "{outcome:?}");
        assert!(outcome.stderr.contains("job 11 of default"), "{outcome:?}");
        assert_eq!(outcome.report["moved"], moved);
        assert_eq!(attempts(old.address(), 111), [0; 101]);
    }
}
