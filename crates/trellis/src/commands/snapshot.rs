//! `trellis snapshot`: makes a node write a snapshot.

use serde_json::json;
use trellis_cli::{admin::status::print_result, args::NodeArgs};

use crate::exit::Failure;

/// Runs `trellis snapshot`.
pub(super) fn run(admin: &NodeArgs) -> Result<(), Failure> {
    print_result(
        admin
            .connect()?
            .post("/v1/snapshot?wait=true", &json!({}))?,
    )
}
