//! Tests of spare connections and early replies.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    sync::Arc,
    time::Duration,
};

use tokio::{
    io::{copy_bidirectional, duplex},
    sync::Notify,
};
use trellis_node::MemoryProbe;
use trellis_proxy::{Connector, NodeStream, tcp_connector};
use trellis_wire::beanstalk::proxy::{GUARANTEED_WATCHES, SPARE_TIMEOUT_MS};

use super::*;

const PUT: &str = "put 0 0 600 1|x";

/// Lines are written and returned with `|` in place of each CRLF.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("a connection");
        // The timeout of a spare connection must not pass for another reason to close it.
        let timeout = Duration::from_millis(SPARE_TIMEOUT_MS / 2);
        stream.set_read_timeout(Some(timeout)).expect("a timeout");
        Self(BufReader::new(stream))
    }

    /// Opens a session at a node as a proxy does.
    fn proxied(node: SocketAddr) -> Self {
        let mut connection = Self::open(node);
        assert!(connection.ask("trellis-hello 1").starts_with("WELCOME "));
        connection
    }

    fn spare(node: SocketAddr) -> Self {
        let mut connection = Self::proxied(node);
        assert_eq!(connection.ask("trellis-keep|trellis-end"), "SPARE");
        connection
    }

    fn send(&mut self, lines: &str) {
        let text = format!("{lines}|").replace('|', "\r\n");
        self.0.get_mut().write_all(text.as_bytes()).expect("sent");
    }

    /// Returns an empty line if the connection is closed.
    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a line");
        line.trim_end().to_owned()
    }

    fn reply(&mut self) -> String {
        loop {
            let line = self.line();
            if !line.starts_with("HEARTBEAT") {
                return line;
            }
        }
    }

    fn ask(&mut self, lines: &str) -> String {
        self.send(lines);
        self.reply()
    }
}

/// Runs a whole session, and returns its replies.
fn run_session(address: SocketAddr, lines: &str) -> String {
    let mut client = Connection::open(address);
    client.send(lines);
    if !lines.ends_with("quit") {
        client
            .0
            .get_ref()
            .shutdown(Shutdown::Write)
            .expect("a half-close");
    }
    let mut replies = String::new();
    client.0.read_to_string(&mut replies).expect("the replies");
    replies.replace("\r\n", "|")
}

#[test]
fn clients_share_one_connection_in_turn_and_inherit_nothing() {
    let (cluster, nodes) = start(&["a"]);
    let (proxy, address) = start_proxy(&cluster, tcp_connector(None), &nodes);
    assert_eq!(
        run_session(address, &format!("use a|watch a|{PUT}|reserve|quit")),
        "USING a|WATCHING 2|INSERTED 1|RESERVED 1 1|x|"
    );
    assert_eq!(
        run_session(address, "list-tube-used|ignore default|touch 1"),
        "USING default|NOT_IGNORED|NOT_FOUND|"
    );
    assert_eq!(
        run_session(address, &format!("use b|{PUT}")),
        "USING b|INSERTED 2|"
    );
    assert_eq!(proxy.metrics().spare_connections(), 1);
    wait_for_connections(&cluster, "a", 0);

    // A reserve blocks although the previous client has half-closed.
    let mut worker = Connection::open(address);
    assert_eq!(worker.ask("watch c|reserve"), "WATCHING 2");
    run_session(nodes[0], "use c|put 0 1 600 1|x");
    assert_eq!(worker.reply(), "RESERVED 3 1");
    assert!(proxy.metrics().reused_connections() > 0);
    assert_eq!(proxy.metrics().spare_connections(), 0);
    assert_eq!(proxy.metrics().moved_sessions(), 0);
}

#[test]
fn a_command_that_arrives_with_the_hello_is_answered_and_counted_as_read() {
    let (_cluster, nodes) = start(&["a"]);
    let mut spare = Connection::spare(nodes[0]);
    assert!(spare.ask("trellis-hello 2|use a").starts_with("WELCOME"));
    assert_eq!(spare.reply(), "USING a");
    assert!(spare.line().ends_with(" false 7"));
}

#[test]
fn a_spare_connection_accepts_only_a_hello() {
    let (cluster, nodes) = start(&["a"]);
    assert_eq!(Connection::spare(nodes[0]).ask(PUT), "");
    assert_eq!(total_jobs(&cluster), Some(0));
}

#[test]
fn the_connection_of_an_older_proxy_ends_with_its_session() {
    let (_cluster, nodes) = start(&["a"]);
    for end in ["quit", "trellis-end"] {
        assert_eq!(Connection::proxied(nodes[0]).ask(end), "");
    }
}

#[test]
fn a_spare_connection_does_not_delay_a_drain_or_fail_the_next_client() {
    let (cluster, nodes) = start(&["a", "b", "c"]);
    let (proxy, address) = start_proxy(&cluster, tcp_connector(None), &nodes[..1]);
    run_session(address, PUT);
    let mut spare = Connection::spare(nodes[0]);
    let node = cluster.node("a");
    cluster.block_on("a", node.data_plane().drain_clients(Duration::MAX));
    set_nodes(&proxy, &nodes);
    assert_eq!(
        run_session(address, &format!("use a|{PUT}")),
        "USING a|INSERTED 2|"
    );
    assert_eq!(proxy.metrics().reused_connections(), 0);
    assert_eq!(spare.line(), "");
}

/// When `signal` is notified, each existing connection stops delivering the node's output. The
/// node still receives the proxy's next bytes. If `resets`, the connection then closes.
fn failing_connector(signal: Arc<Notify>, resets: bool) -> Connector {
    let connect = tcp_connector(None);
    Box::new(move |address| {
        let connecting = connect(address);
        let signal = Arc::clone(&signal);
        Box::pin(async move {
            let mut node = connecting.await?;
            let (near, mut far) = duplex(4_096);
            tokio::spawn(async move {
                tokio::select! {
                    biased;
                    () = signal.notified() => {}
                    _ = copy_bidirectional(&mut far, &mut node) => return,
                }
                let limit = if resets { 1 } else { u64::MAX };
                let mut input = tokio::io::AsyncReadExt::take(far, limit);
                drop(tokio::io::copy(&mut input, &mut node).await);
            });
            Ok(Box::new(near) as Box<dyn NodeStream>)
        })
    })
}

#[test]
fn a_silent_or_dead_spare_connection_loses_and_repeats_no_command() {
    for resets in [false, true] {
        let (cluster, nodes) = start(&["a"]);
        let signal = Arc::new(Notify::new());
        let connector = failing_connector(Arc::clone(&signal), resets);
        let (proxy, address) = start_proxy(&cluster, connector, &nodes);
        assert_eq!(run_session(address, "use old"), "USING old|");
        for (commands, replies) in [
            (format!("use a|{PUT}"), "USING a|INSERTED 1|"),
            (PUT.to_owned(), "INSERTED 2|"),
            ("use a|peek-ready".to_owned(), "USING a|FOUND 1 1|x|"),
        ] {
            assert_eq!(proxy.metrics().spare_connections(), 1);
            signal.notify_waiters();
            assert_eq!(run_session(address, &commands), replies);
        }
        wait_for_connections(&cluster, "a", 0);
        assert_eq!(total_jobs(&cluster), Some(2));
        assert_eq!(proxy.metrics().reused_connections(), 0);
    }
}

#[test]
fn workers_that_restart_in_turn_spread_to_an_unused_node() {
    let (cluster, nodes) = start(&["a", "b", "c"]);
    let (proxy, address) = start_proxy(&cluster, tcp_connector(None), &nodes[..1]);
    let start_worker = || {
        let mut worker = Connection::open(address);
        assert_eq!(worker.ask("reserve-with-timeout 0"), "TIMED_OUT");
        worker
    };
    let mut workers: Vec<_> = (0..10).map(|_| start_worker()).collect();
    set_nodes(&proxy, &nodes[..2]);
    cluster.wait("workers on the second node", |cluster| {
        assert_eq!(workers.remove(0).ask("quit"), "");
        workers.push(start_worker());
        (cluster.node("b").data_plane().counters().workers >= 4).then_some(())
    });
}

#[test]
fn a_spare_connection_makes_room_at_the_connection_limit() {
    let (_cluster, nodes) = start_cluster(Cluster::new(&["a"]), &["a"], |settings| {
        settings.connections_max = 2
    });
    let mut spare = Connection::spare(nodes[0]);
    let mut clients = [nodes[0]; 2].map(Connection::open);
    assert_eq!(spare.line(), "");
    for client in &mut clients {
        assert_eq!(client.ask("use a"), "USING a");
    }
}

struct NoMemory;

impl MemoryProbe for NoMemory {
    fn is_short(&self, _: usize) -> bool {
        true
    }

    fn spare_bytes(&self) -> usize {
        0
    }
}

#[test]
fn a_spare_connection_is_closed_when_memory_is_short() {
    let (cluster, nodes) = start(&["a"]);
    let mut client = Connection::proxied(nodes[0]);
    let mut spare = Connection::spare(nodes[0]);
    cluster
        .node("a")
        .data_plane()
        .body_pool()
        .set_probe(Box::new(NoMemory));
    assert_eq!(spare.line(), "");
    assert_eq!(client.ask("list-tube-used"), "USING default");
}

#[test]
fn a_node_executes_nothing_after_refusing_a_command_that_the_proxy_has_answered() {
    let (cluster, nodes) = start_cluster(Cluster::new(&["a"]), &["a"], |settings| {
        settings.watches_max = 0
    });
    let mut proxy = Connection::proxied(nodes[0]);
    for count in 2..=GUARANTEED_WATCHES {
        assert_eq!(
            proxy.ask(&format!("trellis-answered|watch t{count}")),
            format!("WATCHING {count}")
        );
    }
    assert_eq!(
        proxy.ask(&format!("trellis-answered|watch more|{PUT}")),
        "OUT_OF_MEMORY"
    );
    assert_eq!(proxy.reply(), "");
    assert_eq!(total_jobs(&cluster), Some(0));
}

#[test]
fn the_proxy_gives_a_nodes_replies_at_the_limit_on_watches() {
    let (cluster, nodes) = start_cluster(Cluster::new(&["a"]), &["a"], |settings| {
        settings.watches_max = 0
    });
    let (proxy, address) = start_proxy(&cluster, tcp_connector(None), &nodes);
    let mut direct = Connection::open(nodes[0]);
    let mut proxied = Connection::open(address);
    for step in 0..2 * GUARANTEED_WATCHES {
        let command = format!("watch t{}", step / 2);
        assert_eq!(proxied.ask(&command), direct.ask(&command));
    }
    assert!(proxy.metrics().early_replies() > 0);
}
