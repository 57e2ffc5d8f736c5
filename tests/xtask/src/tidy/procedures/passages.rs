//! Divides a Markdown page into the passages that can be procedures, and finds their markers.

use crate::tidy::SourceFile;

const SHELL_LANGUAGES: [&str; 5] = ["", "sh", "bash", "shell", "console"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A fenced or indented code block.
    Block,
    NumberedList,
    /// A paragraph, a table or a bullet list.
    Prose,
}

#[derive(Debug)]
pub(super) struct Passage {
    pub(super) kind: Kind,
    /// The number of its first line.
    pub(super) line: usize,
    /// Its lines. A list's text omits the blocks in it, and a block that is no shell script has
    /// none.
    text: String,
}

impl Passage {
    /// Returns the text of a block, or else the inline code, with one span on each line.
    pub(super) fn script(&self) -> String {
        if self.kind == Kind::Block {
            return self.text.clone();
        }
        let spans = self.text.split('`').skip(1).step_by(2);
        let spans: Vec<_> = spans.map(|span| span.replace('\n', " ")).collect();
        spans.join("\n")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Marker<'a> {
    /// The name by which a test reads the passage.
    Procedure(&'a str),
    /// Why no test does.
    Untested(&'a str),
}

impl<'a> Marker<'a> {
    pub(super) fn parse(line: &'a str) -> Option<Self> {
        let comment = line.trim().strip_prefix("<!--")?.strip_suffix("-->")?;
        match comment.trim().split_once(':')? {
            ("procedure", name) => Some(Self::Procedure(name.trim())),
            ("untested", reason) => Some(Self::Untested(reason.trim())),
            _ => None,
        }
    }
}

pub(super) fn passages(page: &SourceFile) -> Vec<Passage> {
    let mut passages: Vec<Passage> = Vec::new();
    // The index of the passage that the next line may continue. Indented lines continue a list even
    // after an empty line or a block.
    let mut open: Option<usize> = None;
    let mut follows_break = true;
    let mut lines = page.lines();
    while let Some((number, line)) = lines.next() {
        let is_indented = line.starts_with(' ');
        if let Some(language) = line.trim().strip_prefix("```") {
            let code = lines.by_ref().map(|(_, line)| line);
            let code: Vec<_> = code.take_while(|line| line.trim() != "```").collect();
            let text = if SHELL_LANGUAGES.contains(&language) {
                code.join("\n")
            } else {
                String::new()
            };
            passages.push(Passage {
                kind: Kind::Block,
                line: number,
                text,
            });
            if !is_indented {
                open = None;
            }
            follows_break = true;
        } else if line.trim().is_empty() {
            follows_break = true;
        } else if line.starts_with('#') || Marker::parse(line).is_some() {
            if !is_indented {
                open = None;
            }
            follows_break = true;
        } else {
            let previous = open.map(|index| &passages[index]);
            if let Some(kind) = starting_kind(line, previous, follows_break) {
                open = Some(passages.len());
                passages.push(Passage {
                    kind,
                    line: number,
                    text: String::new(),
                });
            }
            if let Some(index) = open {
                passages[index].text += &format!("{line}\n");
            }
            follows_break = false;
        }
    }
    passages
}

/// Returns the kind of passage that `line` starts, or `None` if it continues `previous`.
fn starting_kind(line: &str, previous: Option<&Passage>, follows_break: bool) -> Option<Kind> {
    let is_in_list = previous.is_some_and(|passage| passage.kind == Kind::NumberedList);
    let number = line.split_once(". ").map(|(number, _)| number);
    if number.is_some_and(|number| number.parse::<u8>().is_ok()) {
        return if is_in_list {
            None
        } else {
            Some(Kind::NumberedList)
        };
    }
    if !follows_break || (is_in_list && line.starts_with(' ')) {
        None
    } else if line.starts_with("    ") {
        Some(Kind::Block)
    } else {
        Some(Kind::Prose)
    }
}
