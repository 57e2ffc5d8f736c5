//! Reads a procedure from the manual, by the name in its marker.

use std::fs;

use trellis_testkit::repository_path;

const PAGE_DIRECTORIES: [&str; 5] = ["errors", "guides", "operations", "recipes", "runbooks"];

/// The block, list, paragraph or table after `<!-- procedure: NAME -->`.
pub(super) struct Procedure {
    /// The lines up to the end of a block, or else up to the next empty line.
    text: String,
}

impl Procedure {
    #[track_caller]
    pub(super) fn read(name: &str) -> Self {
        let marker = format!("<!-- procedure: {name} -->\n");
        let pages = PAGE_DIRECTORIES.iter().flat_map(|directory| {
            fs::read_dir(repository_path("docs").join(directory)).expect(directory)
        });
        let rest = pages
            .map(|entry| fs::read_to_string(entry.expect("a page").path()).expect("a page"))
            .find_map(|page| Some(page.split_once(&marker)?.1.to_owned()));
        let Some(rest) = rest else {
            panic!("the manual has no {marker}");
        };
        let text = match rest.trim_start().strip_prefix("```sh\n") {
            Some(block) => block.split("```").next(),
            None => rest.split("\n\n").next(),
        };
        Self {
            text: text.unwrap_or_default().trim_end().to_owned(),
        }
    }

    /// Replaces a placeholder such as `HOST` or `N` with the reader's value.
    #[track_caller]
    pub(super) fn with(self, placeholder: &str, value: &str) -> Self {
        let is_separator = |c: char| !c.is_ascii_alphanumeric();
        let mut text = String::new();
        for part in self.text.split_inclusive(is_separator) {
            if part.trim_end_matches(is_separator) == placeholder {
                text += &part.replace(placeholder, value);
            } else {
                text += part;
            }
        }
        assert_ne!(text, self.text, "there is no {placeholder}");
        Self { text }
    }

    /// Returns the text of a block.
    pub(super) fn script(&self) -> &str {
        &self.text
    }

    /// Returns the block without the last command of its last chain or line, as if the reader had
    /// been interrupted there.
    #[track_caller]
    pub(super) fn without_last_step(&self) -> &str {
        let (steps, _) = self.text.rsplit_once('\n').expect("several lines");
        steps.trim_end_matches("&&")
    }

    /// Returns the first inline code that contains `part`.
    #[track_caller]
    pub(super) fn command(&self, part: &str) -> String {
        let mut spans = self.text.split('`').skip(1).step_by(2);
        match spans.find(|span| span.contains(part)) {
            Some(span) => span.replace('\n', " "),
            None => panic!("no command with {part:?} in:\n{}", self.text),
        }
    }
}
