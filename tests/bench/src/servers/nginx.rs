//! Starts nginx as a webhook receiver.

use std::net::TcpStream;
use std::path::Path;

use super::{Launcher, Server, free_ports};
use crate::drive::Protocol;

impl Server {
    /// Starts nginx as a single process that responds to every request with 204.
    pub(crate) fn nginx(program: &Path, launcher: &Launcher) -> anyhow::Result<Self> {
        let port = free_ports(1)?;
        let mut server = Self::new("nginx", launcher, Protocol::Http, &[port])?;
        let dir = launcher.create_subdir("nginx")?;
        let settings = format!(
            "daemon off; master_process off; pid nginx.pid; error_log stderr;\n\
             events {{ worker_connections 16384; }}\n\
             http {{ access_log off; keepalive_requests 1000000;\n\
             client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;\n\
             uwsgi_temp_path uwsgi; scgi_temp_path scgi;\n\
             server {{ listen 127.0.0.1:{port} backlog=4096; return 204; }} }}\n"
        );
        std::fs::write(dir.join("nginx.conf"), settings)?;
        let mut command = launcher.command(program);
        command.arg("-p").arg(dir).args(["-c", "nginx.conf"]);
        server.spawn(command)?;
        server.wait_until(1, |address| Ok(TcpStream::connect(address).map(drop)?))?;
        Ok(server)
    }
}
