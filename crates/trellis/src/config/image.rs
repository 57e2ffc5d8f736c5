//! Keeps a container on the data in its volume when its arguments change.
//!
//! Arguments replace the image's command, and with it the configuration file. The data directory
//! would then change between that file's and the default, which are side by side in the volume.

use std::path::{self, Path};

use trellis_store::{contains_node, has_evidence, local_name};

use super::Config;

/// Holds the `data_dir` of the image's configuration file. Only the image sets it.
pub(super) const DATA_DIR_VARIABLE: &str = "TRELLIS_DATA_DIR_DEFAULT";

/// The `name` in the image's configuration file.
const IMAGE_NAME: &str = "trellis";

/// Where the value of a setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Default,
    File,
    VariableOrFlag,
}

/// Selects whichever of the two directories has a node, or else `image_dir`. If both have one, the
/// configured one stays. Values that the operator has chosen never change.
pub(super) fn select_node(config: &mut Config, image_dir: &Path, origin: impl Fn(&str) -> Origin) {
    let default_dir = image_dir.with_file_name(Config::default().data_dir);
    let other_dir = match origin("data_dir") {
        // In another working directory, `image_dir` may be outside the operator's volume.
        Origin::Default if path::absolute(&config.data_dir).is_ok_and(|dir| dir == default_dir) => {
            image_dir
        }
        Origin::File if config.data_dir == image_dir => default_dir.as_path(),
        Origin::Default | Origin::File | Origin::VariableOrFlag => return,
    };
    // After a rebuild, a directory has only the evidence, which keeps it from starting afresh.
    let has_node = |dir: &Path| contains_node(dir) || has_evidence(dir);
    if !has_node(&config.data_dir) {
        let dir = if has_node(other_dir) {
            other_dir
        } else {
            image_dir
        };
        config.data_dir = dir.to_owned();
    }
    // A node that first ran without the file is named after its container, and cannot be renamed.
    if origin("name") == Origin::File
        && config.name == IMAGE_NAME
        && let Ok(Some(name)) = local_name(&config.data_dir)
    {
        config.name = name;
    }
}
