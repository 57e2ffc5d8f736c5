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
    /// Do not ask for confirmation. Without a terminal, a command that would ask fails instead.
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
    require_yes(ask(action, confirm)?).map(|()| true)
}

/// Prints what a command is about to lose, and fails unless the user accepts that. A command that
/// loses nothing needs no confirmation, and neither does a dry run.
pub fn accept_loss(losses: &[String], confirm: &ConfirmArgs) -> Result<(), Failure> {
    losses.iter().for_each(|loss| warn(loss));
    if losses.is_empty() {
        return Ok(());
    }
    require_yes(ask("risk the losses above", confirm)?)
}

/// Warns of `risk`, and returns whether the user accepts it. Returns `None` if nobody can be asked,
/// or with `--yes`, which must not accept a risk that a script cannot decline.
pub(crate) fn accepts_risk(risk: &str, question: &str, confirm: &ConfirmArgs) -> Option<bool> {
    warn(risk);
    if confirm.yes || confirm.dry_run {
        return None;
    }
    ask(question, confirm).ok()
}

/// Prints a warning on standard error.
pub fn warn(text: &str) {
    let _ = writeln!(io::stderr(), "warning: {text}");
}

/// Asks every question of the CLI. `--yes` and `--dry-run` accept without a prompt. Without them, a
/// missing terminal is an error, because nobody could have agreed.
fn ask(action: &str, confirm: &ConfirmArgs) -> Result<bool, Failure> {
    if confirm.yes || confirm.dry_run {
        return Ok(true);
    }
    if !io::stdin().is_terminal() {
        let reason = format!("confirmation required: this would {action}; pass --yes to proceed");
        return Err(Failure::new(Exit::Failed, reason));
    }
    let mut err = io::stderr().lock();
    // A failure to write the prompt is harmless, because only an explicit yes confirms.
    let _ = write!(err, "{action}? [y/N] ").and_then(|()| err.flush());
    let mut line = String::new();
    let read = io::stdin().read_line(&mut line);
    Ok(read.is_ok() && matches!(line.trim(), "y" | "Y" | "yes"))
}

fn require_yes(is_confirmed: bool) -> Result<(), Failure> {
    if is_confirmed {
        Ok(())
    } else {
        Err(Failure::new(Exit::Failed, "cancelled; nothing was changed"))
    }
}
