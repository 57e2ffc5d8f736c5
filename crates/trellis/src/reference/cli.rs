//! The command-line reference, from the clap definitions. `clap-markdown` would omit the
//! environment variables.

use std::collections::BTreeMap;

use clap::{Arg, ArgAction, Command};

use super::{link, one_line, sentence, table};
use crate::args::help::{self, GROUPS};

const INTRODUCTION: &str = "# Command-line reference

`trellis COMMAND --help` prints the same information. The [settings reference](settings.md) lists the keys for `--set` and `--config`.

";

/// The options that nearly every client command has, with one command to take each description
/// from.
const CONNECTION_OPTIONS: [(&str, [&str; 2]); 4] = [
    ("api", ["queues", "list"]),
    ("addr", ["member", "list"]),
    ("token-file", ["queues", "list"]),
    ("ca", ["queues", "list"]),
];

const CONNECTION_HEADING: &str = "Connection options";

/// A table row: an argument and its description.
type Row = [String; 2];

/// A command refers to another one if it shares at least this many options with it.
const SHARED_OPTIONS_MIN: usize = 3;

/// The options that the page has already described.
struct Described {
    connection: [Row; 4],
    /// The first command that has each row.
    commands: BTreeMap<Row, String>,
}

impl Described {
    /// Returns the rows that `path` must print, and the lines that refer to the others.
    fn divide(&mut self, path: &str, mut rows: Vec<Row>) -> (Vec<Row>, String) {
        let mut earlier = BTreeMap::<String, Vec<Row>>::new();
        for row in rows.iter().filter(|[name, _]| name.starts_with("`-")) {
            let first = self.commands.entry(row.clone()).or_insert(path.to_owned());
            let title = if self.connection.contains(row) {
                link(CONNECTION_HEADING, CONNECTION_HEADING)
            } else if first != path {
                format!("As for {}", link(&format!("`{first}`"), first))
            } else {
                continue;
            };
            earlier.entry(title).or_default().push(row.clone());
        }
        let mut references = String::new();
        for (title, shared) in earlier {
            if shared.len() >= SHARED_OPTIONS_MIN || self.connection.contains(&shared[0]) {
                rows.retain(|row| !shared.contains(row));
                let names: Vec<_> = shared.into_iter().map(|[name, _]| name).collect();
                references += &format!("{title}: {}.\n\n", names.join(", "));
            }
        }
        (rows, references)
    }
}

pub(super) fn page() -> String {
    let mut root = help::command();
    root.build();
    let mut described = Described {
        connection: connection_rows(&root),
        commands: BTreeMap::new(),
    };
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
            sections += &section(command, &path, "##", &mut described);
        }
    }
    let overview = table(["Task", "Command", "Description"], &rows);
    let connection = table(["Argument", "Description"], &described.connection);
    format!(
        "{INTRODUCTION}{overview}## {CONNECTION_HEADING}\n\n\
         Commands with `--api` use the [HTTP API](http-api.md), and commands with `--addr` use the admin port.\n\n\
         {connection}{sections}"
    )
}

fn connection_rows(root: &Command) -> [Row; 4] {
    CONNECTION_OPTIONS.map(|(option, [parent, child])| {
        let parent = root.find_subcommand(parent).expect(parent);
        let mut arguments = parent.find_subcommand(child).expect(child).get_arguments();
        row(arguments
            .find(|arg| arg.get_long() == Some(option))
            .expect(option))
    })
}

/// Documents a command and its subcommands.
fn section(command: &Command, path: &str, level: &str, described: &mut Described) -> String {
    let about = command.get_long_about().or(command.get_about());
    let about = sentence(&one_line(&about.expect(path).to_string()));
    let mut text = format!("{level} {path}\n\n{about}\n\n");
    if command.has_subcommands() {
        let children = command
            .get_subcommands()
            .filter(|child| !child.is_hide_set() && child.get_name() != "help");
        for child in children {
            text += &section(
                child,
                &format!("{path} {}", child.get_name()),
                "###",
                described,
            );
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
    let (rows, references) = described.divide(path, arguments.into_iter().map(row).collect());
    text += &table(["Argument", "Description"], &rows);
    text += &references;
    let examples = help::examples(path);
    if !examples.is_empty() {
        text += &format!("```sh\n{}\n```\n\n", examples.join("\n"));
    }
    text
}

fn row(arg: &Arg) -> Row {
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
