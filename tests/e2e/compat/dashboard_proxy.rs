//! Runs the nginx configurations of the manual in front of a node.

use std::{
    fs,
    net::{SocketAddr, TcpStream},
    path::Path,
    process::{Child, Command},
    time::Duration,
};

use serde_json::json;
use trellis_testkit::{
    admin::http_request_with_headers,
    process::{Cluster, free_port, temporary_dir},
    repository_path,
    user::user,
    wait_until,
};

struct Nginx(Child);

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

fn nginx_block(page: &str) -> &str {
    page.split("```nginx")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .expect("an nginx block")
}

fn start_nginx(dir: &Path, location: &str, other_server: &str) -> (Nginx, SocketAddr) {
    let port = free_port().expect("a port");
    let temporary: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {kind};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid pid; events {{}}\n\
         http {{ access_log off; {temporary} server {{ listen 127.0.0.1:{port}; {location} }} {other_server} }}"
    );
    fs::write(dir.join("nginx.conf"), config).expect("written");
    let mut nginx = Command::new("nginx");
    nginx
        .arg("-p")
        .arg(dir)
        .args(["-e", "stderr", "-c", "nginx.conf"]);
    let nginx = Nginx(nginx.spawn().expect("nginx is installed"));
    let proxy = SocketAddr::from(([127, 0, 0, 1], port));
    wait_until("nginx to listen", || TcpStream::connect(proxy));
    (nginx, proxy)
}

#[test]
fn the_dashboard_and_the_api_work_under_a_path_and_a_host_name() {
    let settings = [("TRELLIS_API_HOSTS", "ops.example")];
    let cluster = Cluster::builder()
        .settings(&settings)
        .start()
        .expect("a node");
    user(&cluster, 0).expect_ok("PUT", "/queues/schedule%2Freport", json!({}));

    let manual = include_str!("../../../docs/guides/failed-jobs.md");
    let location =
        nginx_block(manual).replace("127.0.0.1:11303", &cluster.api_address(0).to_string());
    let dir = temporary_dir().expect("a directory");
    let (_nginx, proxy) = start_nginx(dir.path(), &location, "");
    let port = proxy.port();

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

#[test]
fn the_audit_log_names_the_person_who_signed_in_through_nginx() {
    let cluster = Cluster::builder()
        .settings(&[("TRELLIS_API_AUTH", "remote")])
        .start()
        .expect("a node");
    let operator = user(&cluster, 0);
    operator.expect_ok("PUT", "/queues/shop-mail", json!({}));
    let created = operator.expect_ok(
        "POST",
        "/tokens",
        json!({"name": "shop", "rights": ["admin:shop-*"]}),
    );

    // This server takes the place of oauth2-proxy.
    let sign_in = format!("127.0.0.1:{}", free_port().expect("a port"));
    let sign_in_server = format!(
        "server {{ listen {sign_in}; location = /oauth2/auth {{ \
         if ($cookie_session != ann) {{ return 401; }} \
         add_header X-Auth-Request-Email ann@example.com; return 204; }} \
         location / {{ return 200; }} }}"
    );
    let location = nginx_block(include_str!("../../../docs/operations/security.md"))
        .replace("127.0.0.1:11303", &cluster.api_address(0).to_string())
        .replace("127.0.0.1:4180", &sign_in)
        .replace("SHOP_TOKEN", created["token"].as_str().expect("a token"));
    let dir = temporary_dir().expect("a directory");
    let (_nginx, proxy) = start_nginx(dir.path(), &location, &sign_in_server);

    let browser = Command::new("sh")
        .arg(repository_path("tests/dashboard/run.sh"))
        .args(["sign_in.js", &format!("http://{proxy}")])
        .output()
        .expect("sh runs");
    assert!(
        browser.status.success(),
        "{}",
        String::from_utf8_lossy(&browser.stderr)
    );
    wait_until("the audit line", || {
        let (log, line) = (
            cluster.log(),
            r#"/pause audit=true by="shop" user="ann@example.com""#,
        );
        log.contains(line).then_some(()).ok_or(log)
    });
}
