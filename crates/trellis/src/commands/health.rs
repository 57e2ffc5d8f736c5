//! `trellis health`: checks whether a node is ready.

use std::{
    thread,
    time::{Duration, Instant},
};

use trellis_cli::{admin::status, args::NodeArgs, output::print};

use crate::exit::{Exit, Failure};

/// Runs `trellis health`, which polls `/readyz` for up to `wait_seconds`.
pub(super) fn run(admin: &NodeArgs, wait_seconds: u64) -> Result<(), Failure> {
    let deadline = Instant::now() + Duration::from_secs(wait_seconds);
    let last_response = loop {
        // Each attempt uses a new connection, which may reach another node behind the same DNS
        // name.
        let response = admin.connect()?.get("/readyz");
        if response.as_ref().is_ok_and(|reply| reply.status == 200) || Instant::now() >= deadline {
            break response?;
        }
        thread::sleep(Duration::from_millis(250));
    };
    print(&status::format_health(&last_response.body));
    if last_response.status == 200 {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failed, "the node is not ready"))
    }
}
