//! Generates the pages in `docs/reference`, and fails if the committed ones differ.

mod cli;
mod http_api;
mod settings;

use std::{env, fs, path::Path};

/// Compares a page with its file, or rewrites the file if `UPDATE_REFERENCE` is set.
fn check(name: &str, page: &str) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference");
    let path = directory.join(name);
    let page = format!(
        "<!-- Generated from the code by `make reference`. Do not edit. -->\n\n{}\n",
        page.trim_end()
    );
    if env::var_os("UPDATE_REFERENCE").is_some() {
        fs::create_dir_all(&directory).expect("docs is writable");
        fs::write(&path, &page).expect("docs/reference is writable");
    }
    let committed = fs::read_to_string(&path).unwrap_or_default();
    let difference = page.lines().zip(committed.lines()).find(|(a, b)| a != b);
    assert!(
        committed == page,
        "docs/reference/{name} is out of date: run `make reference`. First changed line (new, old): {difference:?}"
    );
}

/// A Markdown table followed by an empty line, or nothing if there are no rows.
fn table<const N: usize>(header: [&str; N], rows: &[[String; N]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let line = |cells: [&str; N]| {
        let cells = cells.map(|cell| one_line(cell).replace('|', "\\|"));
        format!("| {} |\n", cells.join(" | "))
    };
    let mut text = line(header) + &line(["---"; N]);
    text.extend(
        rows.iter()
            .map(|row| line(row.each_ref().map(String::as_str))),
    );
    text + "\n"
}

fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The text with a final period, which clap and utoipa omit from summaries.
fn sentence(text: &str) -> String {
    if text.is_empty() || text.ends_with('.') {
        text.to_owned()
    } else {
        format!("{text}.")
    }
}

/// A link to a heading on the same page, with the anchor that GitHub gives it.
fn link(text: &str, heading: &str) -> String {
    let anchor = heading
        .to_lowercase()
        .replace(|c: char| !c.is_alphanumeric() && !" -_".contains(c), "")
        .replace(' ', "-");
    format!("[{text}](#{anchor})")
}

#[test]
fn the_cli_reference_is_current() {
    check("cli.md", &cli::page());
}

#[test]
fn the_settings_reference_is_current() {
    check("settings.md", &settings::page());
}

#[test]
fn the_http_api_reference_is_current() {
    check("http-api.md", &http_api::page());
}
