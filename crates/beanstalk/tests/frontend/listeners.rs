//! Tests of opening and closing listeners, and of Unix socket files.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
};
use trellis_beanstalk::{Frontend, FrontendSettings, ListenAddress};

use crate::fixture::{self, Fixture, until_true};

#[tokio::test]
async fn listeners_follow_the_nodes_serving_state() {
    let fixture = Fixture::new();
    fixture.stop_serving();
    let address = fixture.start().await;
    assert!(
        TcpStream::connect(address).await.is_err(),
        "the frontend is not listening yet"
    );

    fixture.wait_for_listening(false).await;
    fixture.start_serving();
    fixture.wait_for_listening(true).await;
    assert!(TcpStream::connect(address).await.is_ok());
    let mut ann = fixture.connect_client(address).await;
    ann.send_text("use a\r\n").await;
    ann.expect_text("USING a\r\n").await;

    fixture.stop_serving();
    fixture.wait_for_listening(false).await;
    ann.expect_eof().await;
    until_true("the session is over", || fixture.connections() == 0).await;
    fixture::until("the listener is closed", || async {
        TcpStream::connect(address).await.err()
    })
    .await;

    fixture.start_serving();
    let mut ann = fixture.connect_client(address).await;
    ann.send_text("use a\r\n").await;
    ann.expect_text("USING a\r\n").await;
}

/// The process may have tightened its umask meanwhile, which must not lock out existing clients.
#[tokio::test]
async fn a_reopened_unix_socket_keeps_its_file_mode() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("b.sock");
    let frontend = Frontend::bind(FrontendSettings::new(vec![ListenAddress::Unix(
        path.clone(),
    )]))
    .expect("bound");
    let mode = || Some(std::fs::metadata(&path).ok()?.permissions().mode() & 0o777);
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o762)).expect("ours");
    let fixture = Fixture::new();
    tokio::spawn(frontend.run(fixture.clone()));
    let connected = || async { UnixStream::connect(&path).await };
    fixture::until("the frontend accepts connections", || async {
        connected().await.ok()
    })
    .await;
    fixture.stop_serving();
    fixture::until("the frontend refuses connections", || async {
        connected().await.err()
    })
    .await;
    std::fs::remove_file(&path).expect("ours");
    fixture.start_serving();
    fixture::until("the socket is there again", || async { mode() }).await;
    fixture::until("as it was", || async {
        mode().filter(|mode| *mode == 0o762)
    })
    .await;
}

/// See protocol 8.1 and edge 134.
#[tokio::test]
async fn a_stale_unix_socket_is_replaced_and_another_file_is_not() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("b.sock");
    drop(std::os::unix::net::UnixListener::bind(&path).expect("a socket that nobody serves"));
    let fixture = Fixture::new();
    fixture.start_on(ListenAddress::Unix(path.clone())).await;
    let mut ann = fixture::until("the frontend accepts connections", || async {
        UnixStream::connect(&path).await.ok()
    })
    .await;
    ann.write_all(b"use a\r\n")
        .await
        .expect("the frontend reads");
    let mut received = [0; 9];
    ann.read_exact(&mut received).await.expect("and answers");
    assert_eq!(&received, b"USING a\r\n");
    ann.shutdown().await.expect("half-close");
    assert_eq!(ann.read(&mut received).await.expect("an end"), 0);

    let refused = |path: std::path::PathBuf| {
        let settings = FrontendSettings::new(vec![ListenAddress::Unix(path)]);
        Frontend::bind(settings)
            .err()
            .map(|error| error.to_string())
            .expect("it is refused")
    };
    assert!(refused(path).ends_with("another process is using the address"));
    let file = dir.path().join("notes.txt");
    std::fs::write(&file, "dear diary").expect("a file");
    assert!(refused(file.clone()).ends_with("move or delete the file"));
    assert_eq!(
        std::fs::read_to_string(file).expect("still there"),
        "dear diary"
    );
}
