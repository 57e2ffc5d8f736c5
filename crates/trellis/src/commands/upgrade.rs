//! `trellis upgrade finish`: enables the features of a new version.

use serde_json::json;
use trellis_cli::{admin::status::print_result, args::AdminArgs};

use crate::exit::Failure;

/// Runs `trellis upgrade finish`.
pub(super) fn finish(admin: &AdminArgs) -> Result<(), Failure> {
    print_result(admin.connect()?.post("/v1/upgrade/finish", &json!({}))?)
}
