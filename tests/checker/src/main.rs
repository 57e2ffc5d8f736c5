//! The `trellis-check` command, which checks recorded histories and prints a verdict for each.

use std::{
    io::{self, Write},
    path::Path,
    process::ExitCode,
};

use trellis_checker::{Verdict, check, history};

const USAGE: &str = "usage: trellis-check [--json] FILE...

  Checks each history. The exit code is 0 if all passed, 1 if one violates an invariant, and 2 if one is
  inconclusive or unreadable. With --json, prints one JSON object per line.";

fn main() -> ExitCode {
    let (flags, files): (Vec<_>, Vec<_>) = std::env::args()
        .skip(1)
        .partition(|arg| arg.starts_with('-'));
    let json = match flags.as_slice() {
        [] => false,
        [flag] if flag == "--json" => true,
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(64);
        }
    };
    if files.is_empty() {
        eprintln!("{USAGE}");
        return ExitCode::from(64);
    }
    let mut exit_code = 0;
    for file in &files {
        let code = match check_file(Path::new(file)) {
            Ok(verdict) => print_verdict(file, &verdict, json),
            Err(message) => {
                eprintln!("trellis-check: {file}: {message}");
                2
            }
        };
        // A violation (1) takes precedence over an inconclusive run (2).
        exit_code = match (exit_code, code) {
            (1, _) | (_, 1) => 1,
            (exit_code, code) => exit_code.max(code),
        };
    }
    ExitCode::from(exit_code)
}

fn check_file(file: &Path) -> Result<Verdict, String> {
    let records = history::read_file(file).map_err(|error| error.to_string())?;
    check(records).map_err(|error| error.to_string())
}

/// Prints the verdict and returns its exit code.
fn print_verdict(file: &str, verdict: &Verdict, json: bool) -> u8 {
    let mut out = io::stdout().lock();
    let text = if json {
        // `sound` is the former name of `passed`.
        let report = serde_json::json!({ "file": file, "passed": verdict.passed(), "sound": verdict.passed(), "verdict": verdict });
        format!("{report}\n")
    } else {
        format!("{file}\n{verdict}")
    };
    // A write error is ignored, because the reader may have closed the pipe.
    let _ = out.write_all(text.as_bytes());
    match verdict {
        verdict if verdict.passed() => 0,
        verdict if verdict.findings.is_empty() => 2,
        _ => 1,
    }
}
