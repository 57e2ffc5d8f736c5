//! Runs the nginx configuration from `docs/guides/dashboard.md` in front of a node.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    process::{Child, Command},
    time::Duration,
};

use serde_json::json;
use trellis_testkit::{
    admin::http_request_with_headers,
    process::{Cluster, free_port, temporary_dir},
    user::user,
    wait_until,
};

struct Nginx(Child);

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn the_dashboard_and_the_api_work_under_a_path_and_a_host_name() {
    let settings = [("TRELLIS_API_HOSTS", "ops.example")];
    let cluster = Cluster::builder()
        .settings(&settings)
        .start()
        .expect("a node");
    user(&cluster, 0).expect_ok("PUT", "/queues/schedule%2Freport", json!({}));

    let manual = include_str!("../../../docs/guides/dashboard.md");
    let location = manual
        .split("```nginx")
        .nth(1)
        .and_then(|rest| rest.split("```").next());
    let location = location
        .expect("an nginx block")
        .replace("127.0.0.1:11303", &cluster.api_address(0).to_string());
    let (dir, port) = (
        temporary_dir().expect("a directory"),
        free_port().expect("a port"),
    );
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {kind};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid pid; events {{}}\n\
         http {{ access_log off; {temporary} server {{ listen 127.0.0.1:{port}; {location} }} }}"
    );
    fs::write(dir.path().join("nginx.conf"), config).expect("written");
    let mut nginx = Command::new("nginx");
    nginx
        .arg("-p")
        .arg(dir.path())
        .args(["-e", "stderr", "-c", "nginx.conf"]);
    let _nginx = Nginx(nginx.spawn().expect("nginx is installed"));
    let proxy = SocketAddr::from(([127, 0, 0, 1], port));
    wait_until("nginx to listen", || TcpStream::connect(proxy));

    let (host, origin) = (
        format!("ops.example:{port}"),
        format!("http://ops.example:{port}"),
    );
    for (method, path, status) in [
        ("GET", "", 200),
        ("GET", "v1/queues/schedule%2Freport/messages?limit=1", 200),
        ("GET", "v1/queues/schedule%2Freport/messages?limit=0", 400),
        ("POST", "v1/queues/schedule%2Freport/pause", 204),
    ] {
        let (path, headers) = (
            format!("/ops/trellis/{path}"),
            [("Host", host.as_str()), ("Origin", &origin)],
        );
        let response =
            http_request_with_headers(proxy, method, &path, &headers, "", Duration::from_secs(30))
                .expect("a response");
        assert_eq!(
            response.status, status,
            "{method} {path}: {}",
            response.body
        );
    }
    tungstenite::connect(format!("ws://{proxy}/ops/trellis/v1/work")).expect("a WebSocket");
}
