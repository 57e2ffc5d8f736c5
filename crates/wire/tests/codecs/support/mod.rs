//! Test clients and property checks. The fuzz targets and the API tests include these files with
//! `#[path]`.

pub(crate) mod adf_client;
pub(crate) mod adf_properties;
pub(crate) mod chunked;
