//! Adds to the derived `--help` what clap cannot derive: groups of commands, and examples.

use std::{ffi::OsString, fmt::Write as _};

use clap::{
    Command, CommandFactory as _,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::Cli;

/// The headings of `trellis --help` and their commands.
pub(crate) const GROUPS: &[(&str, &[&str])] = &[
    ("Run Trellis", &["local", "serve", "proxy", "config"]),
    (
        "Use queues",
        &[
            "queues",
            "tubes",
            "worker",
            "apply",
            "webhooks",
            "schedules",
            "outgoing",
        ],
    ),
    ("Monitor a cluster", &["status", "health", "top"]),
    (
        "Operate a cluster",
        &[
            "member", "scale", "group", "drain", "upgrade", "rebuild", "snapshot", "token",
        ],
    ),
    (
        "Back up and migrate",
        &["backup", "restore", "recover", "import", "export"],
    ),
    ("Utilities", &["completions", "idle"]),
];

/// One command line per line. Each is shown in the help of the command that it runs.
const EXAMPLES: &str = include_str!("examples.txt");

/// The complete command line, from which help, man pages and the reference are generated.
pub(crate) fn command() -> Command {
    let command = with_examples(Cli::command(), "trellis");
    let (header, literal) = (
        command.get_styles().get_header(),
        command.get_styles().get_literal(),
    );
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    // Writing to a string cannot fail.
    for (heading, names) in GROUPS {
        let _ = writeln!(template, "\n{header}{heading}:{header:#}");
        for name in *names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            let about = about.cloned().unwrap_or_default();
            let _ = writeln!(template, "  {literal}{name:<13}{literal:#}{about}");
        }
    }
    let _ = write!(
        template,
        "\n{header}Options:{header:#}\n{{options}}\n\nRun `trellis help COMMAND` for options and examples.\n\n\
         {header}First steps:{header:#}\n  \
         {literal}trellis local{literal:#}    Try a cluster on this machine\n  \
         {literal}trellis import{literal:#}   Bring the jobs of a beanstalkd into a cluster"
    );
    command.help_template(template)
}

/// The examples of the command at `path`, such as `trellis queues send`.
pub(crate) fn examples(path: &str) -> Vec<&'static str> {
    let runs_command = |line: &&str| {
        line.strip_prefix(path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    };
    EXAMPLES.lines().filter(runs_command).collect()
}

fn with_examples(command: Command, path: &str) -> Command {
    if command.has_subcommands() {
        return command.mut_subcommands(|child| {
            let path = format!("{path} {}", child.get_name());
            with_examples(child, &path)
        });
    }
    let examples = examples(path);
    if examples.is_empty() {
        return command;
    }
    let header = *command.get_styles().get_header();
    command.after_help(format!(
        "{header}Examples:{header:#}\n  {}",
        examples.join("\n  ")
    ))
}

/// Replaces clap's tip for a flag that comes before its subcommand, or that is the address flag of
/// the other port. Those two flags cannot be aliases, because the ports serve different routes.
pub(crate) fn explain_flag(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let flag = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(flag))) => flag.as_str(),
        _ => return error,
    };
    let tip = match flag {
        _ if precedes_subcommand(flag, arguments) => {
            format!("put {flag} after the subcommand, at the end of the command line")
        }
        "--addr" => {
            "--addr is the admin port; commands for queues and jobs take the HTTP API in --api"
                .to_owned()
        }
        "--api" => {
            "--api is the HTTP API; cluster commands take the admin port in --addr".to_owned()
        }
        _ => return error,
    };
    error.remove(ContextKind::SuggestedArg);
    error.insert(
        ContextKind::Suggested,
        ContextValue::StyledStrs(vec![tip.into()]),
    );
    error
}

/// Whether `flag` stands where a subcommand is expected, and one of the subcommands accepts it.
fn precedes_subcommand(flag: &str, arguments: &[OsString]) -> bool {
    let root = command();
    let mut current = &root;
    for argument in arguments.iter().skip(1) {
        match current.find_subcommand(argument) {
            Some(child) => current = child,
            None => break,
        }
    }
    let long = flag.trim_start_matches('-');
    current.get_subcommands().any(|child| accepts(child, long))
}

fn accepts(command: &Command, long: &str) -> bool {
    command
        .get_arguments()
        .any(|flag| flag.get_long() == Some(long))
        || command.get_subcommands().any(|child| accepts(child, long))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let command = command();
        let visible = command
            .get_subcommands()
            .filter(|child| !child.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.iter().copied())
            .collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible, "update GROUPS");
    }

    /// clap does not wrap a template.
    #[test]
    fn the_overview_fits_into_80_columns() {
        let help = command().render_long_help().to_string();
        assert!(
            help.contains("Use queues:\n  queues       Manage"),
            "{help}"
        );
        for line in help.lines() {
            assert!(line.chars().count() <= 80, "{line}");
        }
    }

    #[test]
    fn the_overview_ends_with_the_first_steps() {
        let help = command().render_long_help().to_string();
        let (_, steps) = help.split_once("First steps:\n").expect(&help);
        let commands = steps
            .lines()
            .filter_map(|line| line.split_whitespace().nth(1));
        assert_eq!(commands.collect::<Vec<_>>(), ["local", "import"]);
    }

    #[test]
    fn every_example_parses_and_appears_in_the_help_of_its_command() {
        let root = command();
        for line in EXAMPLES.lines() {
            let words = shlex::split(line).expect(line);
            let matches = root.clone().try_get_matches_from(words).expect(line);
            let (mut command, mut matches) = (&root, &matches);
            while let Some((name, inner)) = matches.subcommand() {
                (command, matches) = (command.find_subcommand(name).expect(name), inner);
            }
            let help = command.get_after_help().expect(line).to_string();
            assert!(help.contains(line), "{line}");
        }
    }

    #[test]
    fn every_command_with_a_required_argument_has_an_example() {
        fn check(command: &Command) {
            let needs_example = command.get_arguments().any(clap::Arg::is_required_set);
            assert!(
                !needs_example || command.is_hide_set() || command.get_after_help().is_some(),
                "add `{}` to examples.txt",
                command.get_name()
            );
            command.get_subcommands().for_each(check);
        }
        check(&command());
    }

    #[test]
    fn only_the_periods_that_discard_data_need_a_unit() {
        fn collect(command: &Command, refusing: &mut BTreeSet<String>) {
            for argument in command.get_arguments() {
                let parser = argument.get_value_parser().clone();
                let alone = Command::new("test").arg(clap::Arg::new("value").value_parser(parser));
                let accepts = |value| alone.clone().try_get_matches_from(["test", value]).is_ok();
                if accepts("20s") && !accepts("20") {
                    refusing.insert(argument.get_id().to_string());
                }
            }
            for subcommand in command.get_subcommands() {
                collect(subcommand, refusing);
            }
        }
        let mut refusing = BTreeSet::new();
        collect(&command(), &mut refusing);
        let expected = ["failed_history", "history", "retention"];
        assert_eq!(Vec::from_iter(refusing), expected);
    }

    #[test]
    fn the_flag_of_the_other_port_gets_a_tip() {
        for (line, tip) in [
            ("trellis tubes jobs a --addr node:11302", "in --api"),
            ("trellis status --api=node:11303", "in --addr"),
        ] {
            let error = command().try_get_matches_from(line.split(' '));
            let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
            let message = explain_flag(error.expect_err(line), &arguments).to_string();
            assert!(message.contains(tip), "{message}");
        }
    }
}
