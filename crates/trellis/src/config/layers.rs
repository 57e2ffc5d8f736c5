//! Loads a node's configuration.
//!
//! Four layers are merged, and each overrides the ones before it: the defaults, the TOML file,
//! `TRELLIS_*` environment variables, and flags. The source of each value is recorded, so that an
//! error can name it.
//!
//! This module checks only keys and types. [`Settings`](crate::config::settings::Settings) checks
//! the values and how they relate.

use std::{env, path::Path};

use toml::{Table, Value};
use trellis_types::{limits, manual_link};

use super::{
    Config, ConfigError,
    image::{self, Origin},
    values,
};
use crate::args::ServeArgs;

/// The merged configuration, with the source of each value that was set explicitly.
#[derive(Clone, Debug)]
pub(crate) struct LoadedConfig {
    pub config: Config,
    /// Pairs of key and source, in the order of merging. The last pair of a key is the effective
    /// one.
    pub sources: Vec<(String, String)>,
}

impl LoadedConfig {
    /// Adds to `error` the file, variable or flag that last set its key, if any did.
    pub(crate) fn add_source(&self, mut error: ConfigError) -> ConfigError {
        if let Some((_, source)) = self.sources.iter().rev().find(|(key, _)| *key == error.key) {
            error.source.clone_from(source);
        }
        error
    }
}

/// The `TRELLIS_*` variables that supply command-line arguments. They are not settings, so they
/// are not rejected as unknown keys.
const CLI_VARIABLES: [&str; 8] = [
    "TRELLIS_CONFIG",
    "TRELLIS_ADDR",
    "TRELLIS_API",
    "TRELLIS_CA",
    "TRELLIS_OWN_GROUP",
    "TRELLIS_TOKEN",
    "TRELLIS_TOKEN_FILE",
    "TRELLIS_WEBHOOK_SECRET",
];

/// The other variables of the PHP package. A node may share an environment with an application.
const APPLICATION_VARIABLES: [&str; 3] =
    ["TRELLIS_CA_FILE", "TRELLIS_CONVERT_EXCLUDE", "TRELLIS_URLS"];

/// Replaces the default of `listen` if there is no configuration file. The container image sets it,
/// because a published port does not reach the container's loopback address.
const LISTEN_DEFAULT_VARIABLE: &str = "TRELLIS_LISTEN_DEFAULT";

/// Merges the configuration file that `args` names, the environment of this process and the flags.
///
/// It fails if the file is unreadable or invalid TOML, or at the first unknown key or value of the
/// wrong type.
pub(crate) fn load(args: &ServeArgs) -> Result<LoadedConfig, ConfigError> {
    let file = match &args.config {
        None => None,
        Some(path) => {
            let source = path.display().to_string();
            let text = trellis_limits::text::read_file(path).map_err(|error| {
                ConfigError::new("--config", format!("{source} ({error})"), "a readable file")
            })?;
            Some((source, text))
        }
    };
    let environment = env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        (name.starts_with("TRELLIS_") && name != image::DATA_DIR_VARIABLE)
            .then(|| (name, value.to_string_lossy().into_owned()))
    });
    let flags = args
        .overrides()
        .map_err(|found| ConfigError::new("--set", found, "KEY=VALUE, where KEY is a setting"))?;
    let file_source = file.as_ref().map(|(source, _)| source.clone());
    let mut loaded = merge_layers(file, environment.collect(), flags)?;
    if let Some(image_dir) = env::var_os(image::DATA_DIR_VARIABLE) {
        let sources = &loaded.sources;
        let origin = |key: &str| match sources.iter().rfind(|(found, _)| found == key) {
            None => Origin::Default,
            Some((_, source)) if Some(source) == file_source.as_ref() => Origin::File,
            Some(_) => Origin::VariableOrFlag,
        };
        image::select_node(&mut loaded.config, Path::new(&image_dir), origin);
    }
    Ok(loaded)
}

/// Merges the layers, which are parameters so that tests can supply them.
///
/// `file` is (path, contents), `environment` holds (variable, value), and `flags` holds (flag, key,
/// value).
fn merge_layers(
    file: Option<(String, String)>,
    mut environment: Vec<(String, String)>,
    flags: Vec<(String, String, String)>,
) -> Result<LoadedConfig, ConfigError> {
    let defaults = Table::try_from(Config::default())
        .map_err(|error| ConfigError::new("defaults", error, "a table"))?;
    let mut loaded = LoadedConfig {
        config: Config::default(),
        sources: Vec::new(),
    };
    let mut merged = defaults.clone();
    let listen_default = environment
        .iter()
        .position(|(variable, _)| variable == LISTEN_DEFAULT_VARIABLE)
        .map(|index| environment.remove(index));

    if let Some((source, text)) = file {
        let table: Table = text.parse().map_err(|error: toml::de::Error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.map_or(0, |before| before.matches('\n').count()) + 1;
            let hint = if text
                .lines()
                .nth(line - 1)
                .is_some_and(|content| content.contains('\u{a0}'))
            {
                " (the line contains a no-break space)"
            } else {
                ""
            };
            ConfigError::new(
                "--config",
                format!("{source}, line {line}: {}{hint}", one_line(error.message())),
                "TOML",
            )
        })?;
        for (key, value) in table {
            set_key(&mut loaded, &mut merged, &key, value, &source)?;
        }
    } else if let Some((variable, text)) = listen_default {
        let value = parse_value(defaults.get("listen"), &text);
        set_key(&mut loaded, &mut merged, "listen", value, &variable)?;
    }

    // Sorted, so that the same environment always produces the same first error.
    environment.sort();
    for (variable, text) in environment {
        if CLI_VARIABLES.contains(&variable.as_str())
            || APPLICATION_VARIABLES.contains(&variable.as_str())
            || is_service_link(&variable)
        {
            continue;
        }
        let key = variable["TRELLIS_".len()..].to_ascii_lowercase();
        let value = parse_value(defaults.get(&key), &text);
        set_key(&mut loaded, &mut merged, &key, value, &variable)?;
    }
    for (flag, key, text) in flags {
        let value = parse_value(defaults.get(&key), &text);
        set_key(&mut loaded, &mut merged, &key, value, &flag)?;
    }

    loaded.config = merged.try_into().map_err(|error: toml::de::Error| {
        ConfigError::new(
            "?",
            one_line(error.message()),
            format!(
                "the settings in {}",
                manual_link("docs/reference/settings.md")
            ),
        )
    })?;
    Ok(loaded)
}

/// Stores a value in `merged` and records its source. It fails if the key is unknown or the value
/// has the wrong type.
fn set_key(
    loaded: &mut LoadedConfig,
    merged: &mut Table,
    key: &str,
    value: Value,
    source: &str,
) -> Result<(), ConfigError> {
    if !merged.contains_key(key) {
        let keys: Vec<&str> = merged.keys().map(String::as_str).collect();
        let expected = format!("one of {}", keys.join(", "));
        return Err(ConfigError {
            source: source.to_owned(),
            ..ConfigError::new(&format!("\"{key}\""), "not a setting", expected)
        });
    }
    let value = values::normalize(key, &value).map_err(|expected| ConfigError {
        source: source.to_owned(),
        ..ConfigError::new(key, &value, expected)
    })?;
    // Deserialize this key alone, so that an error can only concern this key.
    let single_key = Table::from_iter([(key.to_owned(), value.clone())]);
    if let Err(error) = single_key.try_into::<Config>() {
        let expected = expected_for_key(key, &one_line(error.message()));
        return Err(ConfigError {
            source: source.to_owned(),
            ..ConfigError::new(key, &value, expected)
        });
    }
    merged.insert(key.to_owned(), value);
    loaded.sources.push((key.to_owned(), source.to_owned()));
    Ok(())
}

/// Parses the text of a variable or flag as the type of the setting's `default`. Text that does not
/// parse remains a string.
fn parse_value(default: Option<&Value>, text: &str) -> Value {
    match default {
        Some(Value::Integer(_)) => text.parse().map_or_else(|_| text.into(), Value::Integer),
        Some(Value::Boolean(_)) => text.parse().map_or_else(|_| text.into(), Value::Boolean),
        Some(Value::Array(_)) => Value::Array(
            text.split(',')
                .map(str::trim)
                .filter(|part| !part.is_empty())
                .map(Value::from)
                .collect(),
        ),
        _ => text.into(),
    }
}

/// Returns whether Kubernetes generated `variable`. It describes services to pods in environment
/// variables, and those of a service named `trellis` look like settings.
fn is_service_link(variable: &str) -> bool {
    let rest = &variable["TRELLIS_".len()..];
    rest.ends_with("SERVICE_HOST")
        || rest.contains("SERVICE_PORT")
        || rest.contains("PORT_") && (rest.contains("_TCP") || rest.contains("_UDP"))
        || rest.ends_with("PORT")
            && std::env::var(variable).is_ok_and(|value| value.contains("://"))
}

/// Describes the valid values of `key` after the serde error `message`. Some settings have a
/// narrower range than their integer type.
fn expected_for_key(key: &str, message: &str) -> String {
    let range = match key {
        "body_bytes_max" => (0, limits::BODY_BYTES_MAX),
        "keepalive_probes" => (1, 100),
        "disk_low_percent" => (0, 90),
        _ => return expected_from_serde(message),
    };
    format!("an integer from {} to {}", range.0, range.1)
}

/// Turns a serde error such as `invalid type: string "x", expected u32` into a description of the
/// valid values.
fn expected_from_serde(message: &str) -> String {
    match message.rsplit_once("expected ") {
        Some((_, "u8")) => "an integer from 0 to 255".to_owned(),
        Some((_, "u16")) => "an integer from 0 to 65535".to_owned(),
        Some((_, "u32")) => "an integer from 0 to 4294967295".to_owned(),
        Some((_, "u64" | "usize")) => "a non-negative integer".to_owned(),
        Some((_, "a sequence")) => "a list of strings".to_owned(),
        Some((_, "a boolean")) => "true or false".to_owned(),
        Some((_, other)) => other.to_owned(),
        None => message.to_owned(),
    }
}

/// Collapses whitespace, because a configuration error must fit on one line.
fn one_line(message: &str) -> String {
    message.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Operators may have these variables set in the shell from which they start a node.
    #[test]
    fn cli_variables_lists_the_variables_of_all_commands() {
        fn check_command(command: &clap::Command) {
            let variables = command.get_arguments().filter_map(clap::Arg::get_env);
            for variable in variables.filter_map(std::ffi::OsStr::to_str) {
                assert!(
                    CLI_VARIABLES.contains(&variable),
                    "{} of {}",
                    variable,
                    command.get_name()
                );
            }
            command.get_subcommands().for_each(check_command);
        }
        check_command(&<crate::args::Cli as clap::CommandFactory>::command());
    }

    fn file(text: &str) -> Option<(String, String)> {
        Some(("t.toml".to_owned(), text.to_owned()))
    }

    fn pairs(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect()
    }

    #[test]
    fn flags_override_the_environment_which_overrides_the_file() {
        let loaded = merge_layers(
            file("port = 1\nbody_bytes_max = 1\nconnections_max = 1\nlisten = [\"::1\"]"),
            pairs(&[
                ("TRELLIS_BODY_BYTES_MAX", "2"),
                ("TRELLIS_CONNECTIONS_MAX", "2"),
            ]),
            vec![("--set".into(), "connections_max".into(), "3".into())],
        )
        .expect("all three layers are valid");
        let config = loaded.config;
        assert_eq!(
            (config.port, config.body_bytes_max, config.connections_max),
            (1, 2, 3)
        );
        assert_eq!(config.listen, ["::1"]);
        assert_eq!(
            config.reads, "linearizable",
            "an unset key keeps its default"
        );
    }

    #[test]
    fn an_error_is_one_line_with_key_value_source_and_expectation() {
        let check = |file, environment: &[(&str, &str)], prefix: &str| {
            let error = merge_layers(file, pairs(environment), Vec::new())
                .expect_err(prefix)
                .to_string();
            assert!(error.starts_with(prefix), "got: {error}");
            assert!(!error.contains('\n'), "not one line: {error}");
        };
        check(
            file("port = \"x\""),
            &[],
            "configuration: port is \"x\" (t.toml); expected an integer from 0 to 65535",
        );
        check(
            file("prot = 1"),
            &[],
            "configuration: \"prot\" is not a setting (t.toml); expected one of ",
        );
        check(
            None,
            &[("TRELLIS_BODY_BYTES_MAX", "-1")],
            "configuration: body_bytes_max is -1 (TRELLIS_BODY_BYTES_MAX); expected an integer from 0 to 67108864",
        );
        check(
            None,
            &[("TRELLIS_HEARTBEAT", "5")],
            "configuration: \"heartbeat\" is not a setting",
        );
        check(
            file("port = 1\n\u{a0}name = 'a'"),
            &[],
            "configuration: --config is t.toml, line 2: ",
        );
        check(
            file("port = "),
            &[],
            "configuration: --config is t.toml, line 1: ",
        );
    }

    /// Kubernetes enables service links by default. A service named `trellis` must not prevent its
    /// own pods from starting.
    #[test]
    fn kubernetes_service_links_are_ignored() {
        let links = pairs(&[
            ("TRELLIS_SERVICE_HOST", "10.0.0.1"),
            ("TRELLIS_SERVICE_PORT_BEANSTALK", "11300"),
            ("TRELLIS_PORT_11300_TCP_ADDR", "10.0.0.1"),
        ]);
        assert!(merge_layers(None, links, Vec::new()).is_ok());
    }

    /// A node and the commands that an operator runs on its machine may share an environment.
    #[test]
    fn cli_variables_are_ignored() {
        let variables = CLI_VARIABLES.map(|name| (name, "x"));
        assert!(merge_layers(None, pairs(&variables), Vec::new()).is_ok());
    }

    #[test]
    fn the_variables_of_the_php_package_change_nothing() {
        let variables = APPLICATION_VARIABLES.map(|name| (name, "x"));
        let loaded = merge_layers(None, pairs(&variables), Vec::new()).expect("a configuration");
        assert_eq!(loaded.config, Config::default());
    }

    #[test]
    fn the_defaults_round_trip_through_toml() {
        let text = toml::to_string(&Config::default()).expect("the defaults serialize");
        let loaded = merge_layers(file(&text), Vec::new(), Vec::new()).expect("the defaults parse");
        assert_eq!(loaded.config, Config::default());
    }
}
