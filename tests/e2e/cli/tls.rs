//! TLS connections from the CLI, and its error messages for failed handshakes.

use std::{fs, net::TcpListener};

use trellis_testkit::{
    certificates::{CertificateAuthority, CertificateKind},
    wait_until,
};

use super::{Shell, failover::closed_port};

#[test]
fn clients_connect_with_a_ca_and_explain_failed_handshakes() {
    let shell = Shell::new();
    let authority = CertificateAuthority::new("test").expect("a CA");
    authority
        .write_tls_dir(&shell.path("tls"), &["127.0.0.1"], CertificateKind::Server)
        .expect("certificates");
    let other = CertificateAuthority::new("other").expect("a CA");
    fs::write(shell.path("other.crt"), other.pem()).expect("a file");
    let [clients, peers, admin, api] = [(); 4]
        .map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"))
        .map(|listener| listener.local_addr().expect("an address"));
    let _node = shell.spawn(&format!(
        "serve -b node --listen tls:{clients} --peer-listen {peers} --admin-listen {admin} \
         --set api_listen={api} --set api_tls=required --set tls_dir=tls --set log=error"
    ));
    wait_until("the node to be healthy", || {
        let health = shell.run(&format!("health --addr {admin}"), "");
        (health.code == Some(0)).then_some(()).ok_or(health)
    });

    let list = |rest: String| shell.run(&format!("queues list --api {rest}"), "");
    list(format!("https://{api} --ca tls/ca.crt")).expect_exit(0, "queue");
    list(format!("https://{api} --ca other.crt"))
        .expect_exit(69, "trusted CA; pass the CA's certificate with --ca");
    list(format!("{api}")).expect_exit(1, "https://");
    // Failed handshakes must leave the node running.
    list(format!("https://{api} --ca tls/ca.crt")).expect_exit(0, "queue");

    shell.ok("queues create q");
    shell.ok("queues send q 1");
    let ((_socket, closed), from) = (closed_port(), shell.cluster.address(0));
    let import = |ca| {
        shell.run(
            &format!("import --from {from} --to {closed},tls:{clients} --ca {ca}"),
            "",
        )
    };
    import("other.crt").expect_exit(69, "--ca");
    import("tls/ca.crt").expect_exit(0, "1 job");
    assert_eq!(shell.get("q")["ready"], 0);
}
