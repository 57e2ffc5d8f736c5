//! Collects counts and durations from nextest's output.

/// The results of one nextest run.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) passed: usize,
    /// Includes tests that timed out or never started.
    pub(super) failed: usize,
    /// Seconds and name of each test that passed.
    durations: Vec<(f64, String)>,
}

impl Report {
    pub(super) fn add_line(&mut self, line: &str) {
        let line = line.trim_start();
        if let Some((passed, failed)) = parse_summary(line) {
            (self.passed, self.failed) = (passed, failed);
        }
        self.durations.extend(parse_pass(line));
    }

    /// Returns the `count` slowest tests that passed, slowest first.
    pub(super) fn slowest(&mut self, count: usize) -> &[(f64, String)] {
        self.durations.sort_by(|a, b| b.0.total_cmp(&a.0));
        &self.durations[..count.min(self.durations.len())]
    }
}

/// Parses `Summary [ 1.2s] 5/7 tests run: 3 passed (1 slow), 2 timed out, 0
/// skipped` into passed and failed tests.
fn parse_summary(line: &str) -> Option<(usize, usize)> {
    let (_, summary) = line.strip_prefix("Summary [")?.split_once("] ")?;
    let number_before = |word: &str| -> Option<usize> {
        let (before, _) = summary.split_once(word)?;
        before.rsplit([' ', '/']).next()?.parse().ok()
    };
    let passed = number_before(" passed")?;
    Some((passed, number_before(" test")?.checked_sub(passed)?))
}

/// Parses `PASS [ 1.2s] ( 3/10) binary name`.
fn parse_pass(line: &str) -> Option<(f64, String)> {
    let (seconds, rest) = line.strip_prefix("PASS [")?.split_once("s] ")?;
    let name = rest.split_once(") ").map_or(rest, |(_, name)| name);
    Some((seconds.trim().parse().ok()?, name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_that_time_out_or_never_start_count_as_failed() {
        for (summary, expected) in [
            ("1 test run: 1 passed, 0 skipped", (1, 0)),
            (
                "9 tests run: 7 passed (2 slow, 1 leaky), 1 failed, 1 timed out, 4 skipped",
                (7, 2),
            ),
            ("5/8 tests run: 5 passed, 0 skipped", (5, 3)),
        ] {
            let mut report = Report::default();
            report.add_line(&format!("     Summary [  61.250s] {summary}"));
            // The output of a failed test must not count twice.
            report.add_line("    test result: FAILED. 0 passed; 1 failed; 0 ignored");
            assert_eq!((report.passed, report.failed), expected);
        }
    }

    #[test]
    fn the_slowest_tests_come_first() {
        let mut report = Report::default();
        for line in [
            "        PASS [   9.500s] (   1/1600) a short",
            "        SLOW [>180.000s] (─────────) a long",
            "        PASS [ 200.000s] (   2/1600) a long",
            "        PASS [   0.004s] (   3/1600) a instant",
        ] {
            report.add_line(line);
        }
        let expected = [(200.0, "a long".to_owned()), (9.5, "a short".to_owned())];
        assert_eq!(report.slowest(2), expected);
    }
}
