//! `trellis config`: validates or prints the configuration of `serve`.

use trellis_cli::output::{notice, print};

use crate::{
    args::ConfigCommand,
    config::{self, Config, settings::Settings},
    exit::{Exit, Failure},
    serve::{runtimes::configured_threads, security::PortSecurity},
};

/// Runs the subcommands of `trellis config`. Unlike `serve`, `check` treats a warning as an error.
pub(super) fn run(command: ConfigCommand) -> Result<(), Failure> {
    match command {
        ConfigCommand::Check { skip_files, serve } => {
            let loaded = config::load(&serve)?;
            if skip_files {
                warn_of_unknown_name(&loaded.config);
            } else if let Some(reason) = why_name_is_unknown(&loaded.config) {
                let message = format!("{reason}; run this as the node's user, or add --skip-files");
                return Err(Failure::new(Exit::Config, message));
            }
            let settings = Settings::check(&loaded)?;
            if let Some(warning) = settings.warnings.first() {
                return Err(warning.clone().into());
            }
            configured_threads()?;
            if !skip_files {
                check_files(&settings)?;
            }
            for message in settings.notices() {
                notice(&format!("warning: {message}"));
            }
            print(&format!(
                "the configuration of {} is valid\n",
                settings.name
            ));
        }
        ConfigCommand::Show(args) => {
            let loaded = config::load(&args)?;
            warn_of_unknown_name(&loaded.config);
            let settings = Settings::check(&loaded)?;
            let text = toml::to_string(&settings.effective_config(loaded.config))
                .map_err(|error| Failure::new(Exit::Defect, error.to_string()))?;
            print(&text);
        }
    }
    Ok(())
}

/// Loads the certificates and the access file, and checks them against the settings.
fn check_files(settings: &Settings) -> Result<(), Failure> {
    trellis_tls::named_certificates()
        .map_err(|reason| Failure::new(Exit::Config, format!("SSL_CERT_FILE: {reason}")))?;
    let security = PortSecurity::open(settings)?;
    if let Some(reason) = security.inspector.peer_certificate_error() {
        if security.inspector.needs_peer_certificate() {
            let message = format!("configuration: peer_tls_dir: {reason}");
            return Err(Failure::new(Exit::Config, message));
        }
        notice(&format!("warning: peer_tls_dir: {reason}"));
    }
    let mut messages = security.ineffective_rights(settings);
    for monitor in &security.tls_monitors {
        messages.extend(monitor.overdue_renewal());
    }
    // Several ports can share a directory.
    messages.dedup();
    for message in messages {
        notice(&format!("warning: {message}"));
    }
    Ok(())
}

/// Returns why the node's name cannot be determined, or `None` if it can. Without the setting
/// `name`, the name comes from the data directory, which usually only the node's user can read. The
/// name is needed to check other settings, such as `initial_members`.
fn why_name_is_unknown(config: &Config) -> Option<String> {
    if !config.name.is_empty() {
        return None;
    }
    let error = trellis_store::local_name(&config.data_dir).err()?;
    Some(format!(
        "name is not set, and the node's name cannot be read from the data directory {}: {error}",
        config.data_dir.display()
    ))
}

fn warn_of_unknown_name(config: &Config) {
    if let Some(reason) = why_name_is_unknown(config) {
        notice(&format!("warning: {reason}; assuming the host's name"));
    }
}
