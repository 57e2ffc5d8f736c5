use super::*;

const LOCAL: Identity = Identity {
    cluster: ClusterId(5),
    node: NodeId(1),
};

impl IdentityGuard {
    /// Makes the checks of a request whose caller is admitted.
    fn check(&self, path: &str, headers: &http::HeaderMap) -> Result<(), Status> {
        self.check_ids(path, headers)?;
        self.check_boot_ids(path, headers)
    }
}

fn guard() -> IdentityGuard {
    IdentityGuard::new(
        SharedIdentity::new(LOCAL),
        &["/Hello"],
        &["/Bind"],
        |node| node == NodeId(666),
    )
}

/// Returns the headers that node `from` of `cluster` sends to node `to`.
fn headers_for(cluster: u128, from: u64, to: u64) -> http::HeaderMap {
    let identity = Identity {
        cluster: ClusterId(cluster),
        node: NodeId(from),
    };
    let mut metadata = MetadataMap::new();
    SharedIdentity::new(identity)
        .write_metadata(&mut metadata, NodeId(to))
        .expect("the IDs are valid metadata");
    metadata.into_headers()
}

#[test]
fn a_request_for_this_node_passes() {
    assert!(guard().check("/Vote", &headers_for(5, 2, 1)).is_ok());
}

#[test]
fn a_request_from_another_cluster_is_rejected_with_both_ids() {
    let guard = guard();
    assert!(!guard.identity.saw_foreign_request());
    let status = guard
        .check("/Vote", &headers_for(6, 2, 1))
        .expect_err("refused");
    assert_eq!(status.code(), Code::FailedPrecondition);
    assert_eq!(responder_cluster(&status), Some(ClusterId(5)));
    assert!(status.message().contains(&ClusterId(6).to_string()));
    assert!(guard.identity.saw_foreign_request());
    assert!(guard.check("/Bind", &headers_for(6, 2, 1)).is_ok());
}

#[test]
fn a_request_for_another_node_id_is_rejected() {
    let status = guard()
        .check("/Vote", &headers_for(5, 2, 9))
        .expect_err("refused");
    assert_eq!(status.code(), Code::NotFound);
    let status = guard()
        .check("/Vote", &headers_for(5, 2, 0))
        .expect_err("refused");
    assert_eq!(status.code(), Code::NotFound);
    assert!(guard().check("/Hello", &headers_for(5, 2, 9)).is_ok());
    assert!(guard().check("/Hello", &headers_for(5, 2, 0)).is_ok());
}

#[test]
fn a_request_from_a_removed_node_is_rejected() {
    let status = guard()
        .check("/Hello", &headers_for(5, 666, 1))
        .expect_err("refused");
    assert!(is_sender_removed(&status));
    assert!(guard().check("/Bind", &headers_for(6, 666, 1)).is_ok());
}

/// Returns the headers that node 2, with `boot_id`, sends to node 1, whose boot ID it believes
/// to be `to`.
fn headers_with_boot_ids(boot_id: u64, to: u64) -> http::HeaderMap {
    let identity = Identity {
        node: NodeId(2),
        ..LOCAL
    };
    let node_two = SharedIdentity::with_boot_id(identity, BootId(boot_id));
    node_two.boot_ids().accept(LOCAL.node, BootId(to));
    let mut metadata = MetadataMap::new();
    node_two
        .write_metadata(&mut metadata, LOCAL.node)
        .expect("the IDs are valid metadata");
    metadata.into_headers()
}

#[test]
fn the_first_boot_id_of_a_node_is_accepted_until_it_is_replaced() {
    let guard = IdentityGuard::new(
        SharedIdentity::with_boot_id(LOCAL, BootId(11)),
        &[],
        &["/Hello"],
        |_| false,
    );
    let passes = |boot_id, to| {
        guard
            .check("/Vote", &headers_with_boot_ids(boot_id, to))
            .is_ok()
    };
    assert!(passes(21, 11));
    assert!(!passes(22, 11), "a duplicate of node 2 is rejected");
    assert!(
        !passes(21, 12),
        "the request is meant for a duplicate of this node"
    );
    assert!(passes(0, 0), "a tool sends no boot IDs");
    assert!(
        passes(21, 0),
        "the sender may not know this node's boot ID yet"
    );
    assert!(
        guard
            .check("/Hello", &headers_with_boot_ids(22, 11))
            .is_ok()
    );

    guard.identity.boot_ids().accept(NodeId(2), BootId(22));
    assert!(
        passes(22, 11) && !passes(21, 11),
        "the second process has replaced the first"
    );
}

#[test]
fn an_unbound_node_rejects_a_request_from_another_unbound_node() {
    let guard = guard();
    guard.identity.set_cluster(ClusterId::NONE);
    assert!(guard.check("/Vote", &headers_for(0, 2, 1)).is_err());
}

/// Admits nobody.
struct Closed;

impl Admission for Closed {
    fn is_admitted(&self, _: &Caller) -> bool {
        false
    }

    fn wait_for(&self, _: Caller) -> BoxFuture<'static, Result<(), Status>> {
        Box::pin(async { Err(not_admitted("unknown".to_owned())) })
    }
}

#[tokio::test]
async fn a_caller_that_is_not_admitted_registers_no_boot_id() {
    let guard = guard().with_admission(Arc::new(Closed), &[]);
    let inner = tower::service_fn(|_: http::Request<()>| async {
        Ok::<_, Status>(http::Response::new(()))
    });
    let mut request = http::Request::new(());
    *request.headers_mut() = headers_with_boot_ids(21, 0);
    let response = guard.layer(inner).call(request).await;
    let status = Status::from_header_map(response.expect("a response").headers());
    assert!(status.is_some_and(|status| is_not_admitted(&status)));
    assert_eq!(guard.identity.boot_ids().get(NodeId(2)), BootId::UNKNOWN);
}

#[test]
fn the_secret_reaches_the_receiver_but_no_debug_output() {
    let secret = NodeSecret([0xAB; 32]);
    let identity = SharedIdentity::new(LOCAL).with_secret(secret);
    let mut metadata = MetadataMap::new();
    identity
        .write_metadata(&mut metadata, NodeId(2))
        .expect("the IDs are valid metadata");
    let caller = Caller::from_metadata(&metadata);
    assert_eq!(caller.fingerprint, Some(secret.fingerprint()));
    let output = format!("{identity:?} {metadata:?}");
    assert!(
        !output.contains("abab") && !output.contains("171, 171"),
        "{output}"
    );
}
