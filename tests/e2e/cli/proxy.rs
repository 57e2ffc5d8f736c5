//! TCP proxies that interrupt a CLI command at a chosen request.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use rustix::process::{Pid, Signal, kill_process};
use trellis_testkit::wait_until;

use super::{Outcome, Shell};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Fault {
    /// The node applies the request, and the connection breaks before the response.
    LostResponse,
    /// The command receives SIGINT while it waits for the response.
    Signal,
}

struct FaultProxy {
    /// The prefix of the requests to count.
    request: &'static str,
    /// The number of matching requests until the fault, including the chosen one.
    remaining: AtomicUsize,
    fault: Fault,
    /// Set when the proxy is holding back the response to the chosen request.
    triggered: AtomicBool,
    /// Set when the proxy may forward or drop that response.
    released: AtomicBool,
}

impl Shell {
    /// Runs `trellis` through the proxy, and injects `fault` at the `nth` request that starts with
    /// `request`.
    pub(crate) fn interrupt(
        &self,
        line: &str,
        input: &str,
        (nth, request): (usize, &'static str),
        fault: Fault,
    ) -> Outcome {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let line = format!(
            "{line} --api {}",
            listener.local_addr().expect("an address")
        );
        let proxy = Arc::new(FaultProxy {
            request,
            remaining: nth.into(),
            fault,
            triggered: false.into(),
            released: false.into(),
        });
        let (api, shared) = (self.cluster.api_address(0), Arc::clone(&proxy));
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let proxy = Arc::clone(&shared);
                thread::spawn(move || proxy.forward(&client, api));
            }
        });
        let child = self.start(&line, input);
        wait_until(request, || {
            proxy.triggered.load(SeqCst).then_some(()).ok_or(&line)
        });
        if fault == Fault::Signal {
            kill_process(Pid::from_child(&child), Signal::INT).expect("it runs");
        }
        proxy.released.store(true, SeqCst);
        Outcome::wait_for(child)
    }
}

impl FaultProxy {
    fn forward(&self, client: &TcpStream, api: SocketAddr) {
        let node = &TcpStream::connect(api).expect("the node listens");
        let is_chosen = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                copy(client, node, |bytes| {
                    if bytes.starts_with(self.request.as_bytes())
                        && self.remaining.fetch_sub(1, SeqCst) == 1
                    {
                        is_chosen.store(true, SeqCst);
                    }
                    true
                })
            });
            copy(node, client, |_| {
                if !is_chosen.swap(false, SeqCst) {
                    return true;
                }
                self.triggered.store(true, SeqCst);
                wait_until("the test to release the request", || {
                    self.released.load(SeqCst).then_some(()).ok_or(())
                });
                self.fault != Fault::LostResponse
            });
        });
    }
}

/// Starts a proxy for `server` that closes a connection at each request that starts with `request`,
/// and returns its address.
pub(crate) fn drop_requests(server: SocketAddr, request: &'static str) -> SocketAddr {
    relay(server, move |bytes| !bytes.starts_with(request.as_bytes()))
}

/// Starts a proxy for `server`. Returns its address, and the number of requests so far.
pub(super) fn count_requests(server: SocketAddr) -> (SocketAddr, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let shared = Arc::clone(&count);
    let address = relay(server, move |bytes| {
        if bytes.starts_with(b"GET /") || bytes.starts_with(b"POST /") {
            shared.fetch_add(1, SeqCst);
        }
        true
    });
    (address, count)
}

fn relay(
    server: SocketAddr,
    should_forward: impl Fn(&[u8]) -> bool + Clone + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let forward = move |client: TcpStream| {
        let node = TcpStream::connect(server).expect("the node listens");
        thread::scope(|scope| {
            scope.spawn(|| copy(&node, &client, |_| true));
            copy(&client, &node, &should_forward);
        });
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let forward = forward.clone();
            thread::spawn(move || forward(client));
        }
    });
    address
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, should_forward: impl Fn(&[u8]) -> bool) {
    let mut bytes = [0; 8_192];
    to.set_nodelay(true).expect("a socket");
    while let Ok(count @ 1..) = from.read(&mut bytes) {
        if !should_forward(&bytes[..count]) || to.write_all(&bytes[..count]).is_err() {
            break;
        }
    }
    // The other side may have closed it already.
    let _ = to.shutdown(Shutdown::Both);
}
