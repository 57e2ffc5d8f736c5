//! `trellis token`: creates, lists and revokes access tokens.
//!
//! This module creates the tokens that are stored in an access file. `trellis_cli` implements the
//! rest.

use std::{fs::OpenOptions, os::unix::fs::OpenOptionsExt as _, path::Path};

use serde_json::json;
use trellis_api::tokens::{NewToken, TokenKind};
use trellis_cli::{
    output::{check_secret_printed, print, print_stderr},
    tokens,
};
use trellis_limits::text;
use trellis_service::{AccessFile, GeneratedToken};

use crate::{
    args::TokenCommand,
    exit::{Exit, Failure},
};

/// Runs the subcommands of `trellis token`.
pub(crate) fn run(command: TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::Create {
            name,
            rights,
            file,
            days,
            sqs,
            common,
        } => {
            let kind = sqs.then_some(TokenKind::Sqs);
            let token = NewToken {
                name,
                rights,
                days,
                kind,
            };
            match file {
                Some(file) => create(&token, &file, common.json)?,
                None => tokens::create(token, &common)?,
            }
            check_secret_printed()
        }
        TokenCommand::List { file, common } => tokens::list(file.as_deref(), &common),
        TokenCommand::Revoke {
            token,
            file,
            common,
        } => tokens::revoke(&token, file.as_deref(), &common),
    }
}

/// Generates a token, prints it, and appends its entry to the access file. If `file` is `-`, it
/// prints the entry instead.
fn create(new: &NewToken, file: &Path, as_json: bool) -> Result<(), Failure> {
    let token = GeneratedToken::of_kind(
        new.kind.unwrap_or_default(),
        &new.name,
        &new.rights,
        new.days,
    )
    .map_err(|reason| Failure::new(Exit::Usage, reason))?;
    let text = tokens::credentials_text(token.access_key_id.as_deref(), &token.secret);
    let mut fields = json!({ "token": token.secret });
    if let Some(id) = &token.access_key_id {
        fields["access_key_id"] = id.as_str().into();
    }
    if file == Path::new("-") {
        AccessFile::check(&token.entry)
            .map_err(|reason| Failure::new(Exit::Usage, format!("the token's entry{reason}")))?;
        fields["entry"] = token.entry.as_str().into();
        print(&if as_json {
            format!("{fields}\n")
        } else {
            text + &token.entry
        });
        return Ok(());
    }
    append(file, &token.entry)?;
    print(&if as_json { format!("{fields}\n") } else { text });
    // The note goes to standard error, so that `TOKEN=$(trellis token create …)` captures only the
    // token.
    print_stderr(&format!(
        "added the token to {}; nodes that read this file accept it within seconds\n",
        file.display()
    ));
    Ok(())
}

/// Appends `entry` to an access file, if the result is valid. The file keeps its comments, owner
/// and mode. A new file is private, because it reveals the secrets of SQS keys.
fn append(path: &Path, entry: &str) -> Result<(), Failure> {
    let file_name = path.display();
    let to_failure =
        |error| Failure::new(Exit::System, format!("cannot write {file_name}: {error}"));
    let opened = OpenOptions::new()
        .read(true)
        .write(true)
        .truncate(false)
        .create(true)
        .mode(0o600)
        .open(path);
    let file = opened.map_err(to_failure)?;
    // `token revoke` rewrites the file under the same lock.
    file.lock().map_err(to_failure)?;
    let existing = text::read(&file).map_err(to_failure)?;
    let separator = match existing.as_str() {
        "" => "",
        text if text.ends_with('\n') => "\n",
        _ => "\n\n",
    };
    let contents = format!("{existing}{separator}{entry}");
    AccessFile::check(&contents)
        .map_err(|reason| Failure::new(Exit::Usage, format!("{file_name}{reason}")))?;
    tokens::rewrite_file(&file, &contents).map_err(to_failure)
}
