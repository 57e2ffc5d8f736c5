//! Drives a Laravel or Symfony test application, and reads what the framework has recorded about
//! its jobs.

use super::{
    super::Shell,
    tally::{Tallies, Tally},
};

pub(super) struct Application<'a> {
    pub(super) shell: &'a Shell,
    pub(super) framework: &'static str,
}

impl<'a> Application<'a> {
    /// Adds a job class for each tested job outcome to the PHP application in `shell`. The
    /// application must already be set up as the documentation for `framework` describes.
    pub(super) fn new(shell: &'a Shell, framework: &'static str) -> Self {
        shell.run(r#"ln -s "$TESTS"/clients/php/recipes/fates fates"#);
        let app = Self { shell, framework };
        app.run("configure");
        app
    }

    #[track_caller]
    pub(super) fn run(&self, steps: &str) -> String {
        self.shell
            .run(&format!(". fates/{}.sh\n{steps}", self.framework))
    }

    /// Counts the framework's events and its failed jobs. No worker may be running.
    pub(super) fn record(&self) -> Tallies {
        let (journal, failed) = (self.run("cat journal"), self.run("list_failed"));
        let names = journal
            .lines()
            .filter_map(|line| line.strip_suffix(" started"));
        names
            .map(|name| {
                let [started, succeeded, postponed] = ["started", "succeeded", "postponed"]
                    .map(|event| count_lines(&journal, &format!("{name} {event}")));
                let tally = Tally {
                    succeeded,
                    // Failures are derived from the other counts: a killed worker raises no event.
                    failed_attempts: started - succeeded - postponed,
                    postponed,
                    failed_jobs: count_lines(&failed, name),
                };
                (name.to_owned(), tally)
            })
            .collect()
    }

    /// Returns how often the job `name` succeeded. Unlike a [`Tally`], this also counts successes
    /// in Symfony's failure transport.
    pub(super) fn successes(&self, name: &str) -> u64 {
        let journal = self.run("cat journal").replace(" elsewhere", "");
        count_lines(&journal, &format!("{name} succeeded"))
    }
}

fn count_lines(text: &str, expected: &str) -> u64 {
    text.lines().filter(|line| *line == expected).count() as u64
}
