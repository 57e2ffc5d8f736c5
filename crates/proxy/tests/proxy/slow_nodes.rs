//! Tests of how beanstalkd clients leave a slow node, directly and through the proxy.

use std::{
    io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _},
    net::TcpStream,
};

use trellis_harness::Timers;
use trellis_proxy::tcp_connector;
use trellis_wire::beanstalk::Reply;

use super::*;

#[test]
fn a_busy_producer_leaves_with_a_reply_to_every_put_that_was_executed() {
    let (cluster, nodes) = start(&["a"]);
    let mut producer = Client::connect(nodes[0]).expect("a connection");
    let mut inserted = 0;
    let error = loop {
        match producer.put("x", 0) {
            Ok(_) => inserted += 1,
            Err(error) => break error,
        }
        cluster.node("a").data_plane().set_slow(inserted >= 10);
    };
    assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
    let mut later = Client::connect(nodes[0]).expect("a connection");
    for _ in 0..100 {
        later.put("x", 0).expect("a later connection is kept");
    }
    assert_eq!(total_jobs(&cluster), Some(inserted + 100));
}

#[test]
fn a_command_that_has_begun_to_arrive_is_executed() {
    let (cluster, nodes) = start(&["a"]);
    let mut producer = TcpStream::connect(nodes[0]).expect("a connection");
    producer
        .set_read_timeout(Some(WAIT_TIMEOUT))
        .expect("a timeout");
    producer
        .write_all(b"use t\r\nput 0 0 9 2\r\nx")
        .expect("a write");
    producer.read_exact(&mut [0; 9]).expect("USING");
    let mut idle = Client::connect(nodes[0]).expect("a connection");
    wait_for_connections(&cluster, "a", 2);
    cluster.node("a").data_plane().set_slow(true);
    assert!(idle.receive().is_err());
    producer.write_all(b"y\r\n").expect("a write");
    let mut rest = String::new();
    producer.read_to_string(&mut rest).expect("no reset");
    assert_eq!(rest, "INSERTED 1\r\n");
}

#[test]
fn the_proxy_uses_a_slow_node_only_while_it_has_no_other() {
    let (cluster, nodes) = start(&["a", "b", "c"]);
    let (proxy, address) = start_proxy(&cluster, tcp_connector(None), &nodes[..1]);
    let mut worker = Client::connect(address).expect("a connection");
    let job = worker.put("x", 0).expect("a put");
    worker.reserve(9).expect("a reserve").expect("the job");

    cluster.node("a").data_plane().set_slow(true);
    let mut producer = Client::connect(address).expect("a connection");
    for _ in 0..50 {
        producer.put("x", 0).expect("the slow node serves");
    }
    set_nodes(&proxy, &nodes[..2]);
    wait_for_connections(&cluster, "b", 2);
    wait_for_connections(&cluster, "a", 0);
    let deleted = worker.expect_reply(&Request::Delete(job), &Reply::Deleted);
    deleted.expect("the job is still reserved");

    // The slow node has the fewest connections, and a new proxy has no reason to avoid it.
    let (_proxy, address) = start_proxy(&cluster, tcp_connector(None), &nodes[..2]);
    let mut later = Client::connect(address).expect("a connection");
    later.put("x", 0).expect("a put");
    assert_eq!(cluster.node("b").data_plane().counters().producers, 1);
}

#[test]
fn a_proxied_put_waits_for_memory_past_the_commit_timeout() {
    let cluster = Cluster::with_timers(&["a"], Timers::Production);
    let (cluster, nodes) = start_cluster(cluster, &["a"], |_| {});
    let (_proxy, address) = start_proxy(&cluster, tcp_connector(None), &nodes);
    let node = cluster.node("a");
    let pool = node.data_plane().body_pool().ordinary();
    let whole_pool = cluster.wait("an empty pool", |_| pool.try_reserve("test", 1 << 30));
    let send_put = |address: SocketAddr| {
        let mut client = TcpStream::connect(address).expect("a connection");
        client
            .set_read_timeout(Some(WAIT_TIMEOUT))
            .expect("a timeout");
        let put = format!("put 0 0 60 5000\r\n{}\r\n", "x".repeat(5_000));
        client.write_all(put.as_bytes()).expect("a write");
        BufReader::new(client)
            .lines()
            .map(|line| line.expect("a reply"))
    };
    let mut proxied = send_put(address);
    cluster.wait("a waiting put", |_| pool.has_waiters().then_some(()));
    // This put starts later, so its refusal shows that the timeout has passed for both.
    assert_eq!(send_put(nodes[0]).next().as_deref(), Some("DRAINING"));
    drop(whole_pool);
    assert_eq!(proxied.next().as_deref(), Some("INSERTED 1"));
}

#[test]
fn waiting_clients_do_not_retry_a_failed_node() {
    let (cluster, nodes) = start(&["a"]);
    let attempts = std::sync::Arc::new(parking_lot::Mutex::new(0));
    let (connect, counter, dead) = (tcp_connector(None), attempts.clone(), free_address());
    let connector = Box::new(move |address: &NodeAddress| {
        *counter.lock() += u32::from(address.socket == dead);
        connect(address)
    });
    let (proxy, address) = start_proxy(&cluster, connector, &[dead]);
    let wait_for_attempts =
        |count| cluster.wait("attempts", |_| (*attempts.lock() >= count).then_some(()));
    wait_for_attempts(2);
    let mut clients: Vec<_> = (0..90)
        .map(|_| Client::connect(address).expect("a connection"))
        .collect();
    wait_for_attempts(5);
    set_nodes(&proxy, &[dead, nodes[0]]);
    for client in &mut clients {
        client.put("x", 0).expect("a put");
    }
    assert!(*attempts.lock() < 90, "{attempts:?}");
}

#[test]
fn the_proxy_avoids_an_address_that_has_passed_to_another_cluster() {
    let ((cluster, nodes), (other, foreign)) = (start(&["a"]), start(&["a"]));
    let reused = free_address();
    let target = std::sync::Arc::new(parking_lot::Mutex::new(nodes[0]));
    let (connect, current) = (tcp_connector(None), target.clone());
    let connector = Box::new(move |address: &NodeAddress| {
        let mut address = address.clone();
        if address.socket == reused {
            address.socket = *current.lock();
        }
        connect(&address)
    });
    let (proxy, address) = start_proxy(&cluster, connector, &[reused]);
    let put = || {
        let mut client = Client::connect(address).expect("a connection");
        client.put("x", 0).expect("a put");
        client
    };
    // This client stays, because a spare connection would still reach the first cluster.
    let _first = put();
    *target.lock() = foreign[0];
    set_nodes(&proxy, &[reused, nodes[0]]);
    let _clients = [put(), put(), put()];
    assert_eq!(total_jobs(&other), Some(0));

    // After a restore, the new cluster is the only one.
    set_nodes(&proxy, &[reused]);
    put();
    assert_eq!(total_jobs(&other), Some(1));
}
