//! Text output that several commands share.

pub(crate) mod consumer;
pub(crate) mod json;
mod streams;
pub(crate) mod table;
mod text;

pub use json::sorted_json;
pub use streams::{
    check_printed, check_secret_printed, finish_printing, notice, print, print_stderr, print_with,
    write_stdout,
};
pub use table::{align_columns, optional_cell};
pub(crate) use text::{excerpt, one_line, setting_change, unreachable_groups_warning};
pub use text::{
    failed_job_count, format_duration, format_milliseconds, job_count, message_count, setting_text,
    value_text,
};
