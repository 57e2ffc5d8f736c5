//! Counts and reports what an action on finished messages has done.

use serde::Serialize;
use serde_json::json;
use trellis_api::failed_jobs::DEADLINE_ADVICE;

use crate::{
    args::CommonArgs,
    client::Client,
    output::{notice, print},
};

/// The number of messages that an action has processed or skipped. The field names are the keys of
/// `--json`.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Tally {
    pub(super) done: u64,
    pub(super) already_resent: u64,
    pub(super) not_kept: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) superseded: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) unchecked: u64,
    #[serde(skip_serializing_if = "is_zero")]
    pub(super) past_deadline: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Tally {
    pub(super) fn add(&mut self, other: Self) {
        self.done += other.done;
        self.already_resent += other.already_resent;
        self.not_kept += other.not_kept;
        self.superseded += other.superseded;
        self.unchecked += other.unchecked;
        self.past_deadline += other.past_deadline;
    }

    /// Prints `summary`, such as `resent: 3 messages`, and what was skipped.
    pub(super) fn print(self, client: &Client, summary: &str, common: &CommonArgs) {
        print(&if common.json {
            format!("{}\n", client.with_silent_groups(json!(self)))
        } else {
            format!("{summary}{}\n", self.format_skipped())
        });
        self.advise();
    }

    /// As [`Self::print`], for a dry run of `action`.
    pub(super) fn print_dry_run(self, client: &Client, action: &str, common: &CommonArgs) {
        if common.json {
            let report = client.with_silent_groups(json!({ "count": self.done }));
            print(&format!("{report}\n"));
            self.advise();
        } else {
            self.print(client, &format!("would {action}"), common);
        }
    }

    /// Names another way to run the jobs that Trellis cannot send again.
    fn advise(self) {
        if self.past_deadline > 0 {
            notice(DEADLINE_ADVICE);
        }
        if self.not_kept > 0 {
            notice(
                "only the application can repeat a job whose body was not kept, for example with `php artisan queue:retry`",
            );
        }
    }

    fn format_skipped(self) -> String {
        let reasons = [
            (self.already_resent, "already resent"),
            (self.superseded, "a later job does the same work"),
            (self.unchecked, "may have run since"),
            (self.not_kept, "body not kept"),
            (self.past_deadline, "retryUntil has passed"),
        ];
        reasons
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, reason)| format!("; {count} skipped ({reason})"))
            .collect()
    }
}
