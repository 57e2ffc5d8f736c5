//! The command-line reference, from the clap definitions. `clap-markdown` would omit the environment variables.

use clap::{Arg, ArgAction, Command};

use super::{link, one_line, sentence, table};
use crate::args::help::{self, GROUPS};

const INTRODUCTION: &str = "# Command-line reference

`trellis COMMAND --help` prints the same information. Commands with `--api` use the [HTTP API](http-api.md), and commands with `--addr`
use the admin port. The [settings reference](settings.md) lists the keys for `--set` and `--config`.

";

pub(super) fn page() -> String {
    let mut root = help::command();
    root.build();
    let (mut rows, mut sections) = (Vec::new(), String::new());
    for (task, names) in GROUPS {
        for name in *names {
            let command = root.find_subcommand(name).expect(name);
            let path = format!("trellis {name}");
            rows.push([
                (*task).to_owned(),
                link(&format!("`{name}`"), &path),
                command.get_about().expect(name).to_string(),
            ]);
            sections += &section(command, &path, "##");
        }
    }
    let overview = table(["Task", "Command", "Description"], &rows);
    format!("{INTRODUCTION}{overview}{sections}")
}

fn section(command: &Command, path: &str, level: &str) -> String {
    let about = command.get_long_about().or(command.get_about());
    let about = sentence(&one_line(&about.expect(path).to_string()));
    let mut text = format!("{level} {path}\n\n{about}\n\n");
    if command.has_subcommands() {
        let children = command
            .get_subcommands()
            .filter(|child| !child.is_hide_set() && child.get_name() != "help");
        for child in children {
            text += &section(child, &format!("{path} {}", child.get_name()), "###");
        }
        return text;
    }
    let usage = command.clone().bin_name(path).render_usage().to_string();
    text += &format!("```text\n{usage}\n```\n\n");
    let mut arguments: Vec<&Arg> = command
        .get_arguments()
        .filter(|arg| !arg.is_hide_set() && !matches!(arg.get_action(), ArgAction::Help))
        .collect();
    arguments.sort_by_key(|arg| !arg.is_positional());
    let rows: Vec<_> = arguments.into_iter().map(row).collect();
    text += &table(["Argument", "Description"], &rows);
    let examples = help::examples(path);
    if !examples.is_empty() {
        text += &format!("```sh\n{}\n```\n\n", examples.join("\n"));
    }
    text
}

fn row(arg: &Arg) -> [String; 2] {
    let name = match (arg.get_short(), arg.get_long()) {
        (Some(short), Some(_)) => format!("`-{short}`, `{arg}`"),
        _ => format!("`{arg}`"),
    };
    let help = arg.get_long_help().or(arg.get_help()).expect(&name);
    let mut text = sentence(&help.to_string());
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values: Vec<String> = values
            .iter()
            .map(|value| match value.get_help() {
                Some(help) => format!("`{}` ({help})", value.get_name()),
                None => format!("`{}`", value.get_name()),
            })
            .collect();
        if !values.is_empty() {
            text += &format!(" Values: {}.", values.join(", "));
        }
        if let Some(default) = arg
            .get_default_values()
            .iter()
            .find(|candidate| !candidate.is_empty())
        {
            text += &format!(" Default: `{}`.", default.display());
        }
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" Environment: `{}`.", variable.display());
    }
    [name, text]
}
