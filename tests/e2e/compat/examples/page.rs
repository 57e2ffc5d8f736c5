//! The code blocks of a Markdown page. A `text` block shows the output of an example.

use std::{collections::VecDeque, fs};

use trellis_testkit::{repository_path, wait_until};

use super::shell::{Process, Shell};

#[derive(Debug)]
pub(super) struct Block {
    pub(super) language: String,
    pub(super) code: String,
}

/// A Markdown page and the fenced code blocks that have not run yet.
pub(super) struct Page {
    path: &'static str,
    text: String,
    pub(super) blocks: VecDeque<Block>,
}

impl Page {
    /// Reads a page of which a test runs every block. `cargo xtask tidy` relies on that.
    pub(super) fn read(path: &'static str) -> Self {
        Self::read_excerpts(path)
    }

    /// Reads the part of a page from `<!-- examples: NAME -->` to `<!-- end of examples -->`.
    /// `cargo xtask tidy` assumes that the test runs each of its blocks that deletes data.
    pub(super) fn section(path: &'static str, name: &str) -> Self {
        let text = Self::read(path).text;
        let start = text.split_once(&format!("<!-- examples: {name} -->"));
        let section = start.and_then(|(_, rest)| rest.split_once("<!-- end of examples -->"));
        Self::parse(path, section.expect(name).0.to_owned())
    }

    /// Reads a page of which the tests run only some blocks.
    pub(super) fn read_excerpts(path: &'static str) -> Self {
        Self::parse(path, fs::read_to_string(repository_path(path)).expect(path))
    }

    fn parse(path: &'static str, text: String) -> Self {
        let fenced = text.split("```").skip(1).step_by(2);
        let blocks = fenced
            .map(|block| {
                let (language, code) = block.split_once('\n').expect("a fenced block");
                Block {
                    language: language.to_owned(),
                    code: code.to_owned(),
                }
            })
            .collect();
        Self { path, text, blocks }
    }

    /// Takes the next block, which must contain `expected`.
    #[track_caller]
    pub(super) fn next(&mut self, expected: &str) -> String {
        let path = self.path;
        match self.blocks.pop_front() {
            Some(block) if block.code.contains(expected) => block.code,
            other => panic!("{path}: expected an example with {expected:?}, found {other:?}"),
        }
    }

    /// Saves the next block as the file `name`, which the page must mention.
    #[track_caller]
    pub(super) fn save(&mut self, shell: &Shell, name: &str) {
        assert!(self.text.contains(&format!("`{name}`")), "no {name}");
        shell.write(name, &self.next(""));
    }

    /// Takes the next block, which must show output.
    #[track_caller]
    pub(super) fn output(&mut self) -> String {
        let path = self.path;
        match self.blocks.pop_front() {
            Some(block) if block.language == "text" => block.code,
            other => panic!("{path}: expected a block of output, found {other:?}"),
        }
    }

    /// Runs the next block once, and compares its output with the block after it.
    #[track_caller]
    pub(super) fn run(&mut self, shell: &Shell, expected: &str) {
        let script = self.next(expected);
        let printed = shell.run(&format!("exec 2>&1\n{script}"));
        assert_eq!(normalize(&printed), normalize(&self.output()), "{script}");
    }

    /// Repeats the next block, which must change nothing, until its output is that of the block
    /// after it.
    #[track_caller]
    pub(super) fn poll(&mut self, shell: &Shell, expected: &str) {
        let script = format!("exec 2>&1\n{}", self.next(expected));
        let shown = self.output();
        wait_until(&format!("the output {shown:?}"), || {
            let printed = shell.try_run(&script)?;
            let is_same = normalize(&printed) == normalize(&shown);
            is_same.then_some(()).ok_or(printed)
        });
    }

    /// Waits until a background process has printed the next block.
    #[track_caller]
    pub(super) fn wait_for_output(&mut self, process: &Process) {
        let shown = self.output();
        wait_until(&format!("the output {shown:?}"), || {
            let printed = process.output();
            let is_shown = normalize(&printed).contains(&normalize(&shown));
            is_shown.then_some(()).ok_or(printed)
        });
    }

    #[track_caller]
    pub(super) fn finish(self) {
        let Self { path, blocks, .. } = self;
        assert!(blocks.is_empty(), "{path}: untested examples: {blocks:?}");
    }
}

/// Masks what differs between runs: timestamps, measured durations, and the column widths that
/// follow from them.
fn normalize(output: &str) -> String {
    let mut text = String::new();
    for line in output.lines() {
        let words: Vec<_> = line.split_whitespace().map(mask).collect();
        text += &(words.join(" ") + "\n");
    }
    text
}

/// Replaces a word such as `2026-01-02T03:04:05.6Z`, `58ms`, `6s` or `0.8`, and removes the random
/// prefix of a webhook's ID.
fn mask(word: &str) -> &str {
    if let Some(dash) = word.find("-msg_") {
        return &word[dash..];
    }
    let unit = word.trim_start_matches(|c: char| c.is_ascii_digit() || "-T:.".contains(c));
    let is_time = match unit {
        "Z" | "ms" | "s" => unit != word,
        "" => word.contains('.') && word.parse::<f64>().is_ok(),
        _ => false,
    };
    if is_time { "TIME" } else { word }
}
