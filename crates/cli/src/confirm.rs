//! Confirmation of destructive changes.

use std::io::{self, IsTerminal as _, Write as _};

use clap::Args;

use crate::{
    exit::{Exit, Failure},
    output::print,
};

/// Flags of commands that ask for confirmation.
#[derive(Debug, Args)]
pub struct ConfirmArgs {
    /// Do not ask for confirmation.
    #[arg(short = 'y', long)]
    pub yes: bool,
    /// Show what would be done without changing anything.
    #[arg(long)]
    pub dry_run: bool,
}

/// Whether to perform `action`: true with `--yes` or after confirmation on a terminal, and false
/// with `--dry-run`. Fails if the user declines or there is no terminal.
pub fn confirmed(action: &str, confirm: &ConfirmArgs) -> Result<bool, Failure> {
    if confirm.dry_run {
        print(&format!("would {action}\n"));
        return Ok(false);
    }
    if confirm.yes {
        return Ok(true);
    }
    if !io::stdin().is_terminal() {
        let reason = format!("confirmation required: this would {action}; pass --yes to proceed");
        return Err(Failure::new(Exit::Failed, reason));
    }
    prompt(action).map(|()| true)
}

/// Prints warnings about data loss and, on a terminal without `--yes` or `--dry-run`, asks whether
/// to continue. Scripts only get the warnings.
pub fn accept_loss(warnings: &[String], confirm: &ConfirmArgs) -> Result<(), Failure> {
    for warning in warnings {
        let _ = writeln!(io::stderr(), "warning: {warning}");
    }
    if warnings.is_empty() || confirm.yes || confirm.dry_run || !io::stdin().is_terminal() {
        Ok(())
    } else {
        prompt("Continue")
    }
}

/// Warns of `risk`, and returns whether the user accepts it. `--yes` and `--dry-run` accept without
/// a prompt. Declining is not an error, so that the caller can offer a safer action. Fails if a
/// prompt is needed and there is no terminal.
pub(crate) fn accepts_risk(
    risk: &str,
    question: &str,
    confirm: &ConfirmArgs,
) -> Result<bool, Failure> {
    let _ = writeln!(io::stderr(), "warning: {risk}");
    if confirm.yes || confirm.dry_run {
        return Ok(true);
    }
    if io::stdin().is_terminal() {
        Ok(prompt(question).is_ok())
    } else {
        confirmed(question, confirm)
    }
}

fn prompt(action: &str) -> Result<(), Failure> {
    let mut err = io::stderr().lock();
    // A failure to write the prompt is harmless, because only an explicit yes confirms.
    let _ = write!(err, "{action}? [y/N] ").and_then(|()| err.flush());
    let mut line = String::new();
    let read = io::stdin().read_line(&mut line);
    if read.is_ok() && matches!(line.trim(), "y" | "Y" | "yes") {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failed, "cancelled; nothing was changed"))
    }
}
