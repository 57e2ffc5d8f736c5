//! `trellis token`: who may change a cluster.

use std::{
    fs::OpenOptions,
    io::{Read as _, Write as _},
    path::Path,
};

use serde_json::json;
use trellis_api::tokens::NewToken;
use trellis_cli::{output::print, tokens};
use trellis_service::{AccessFile, GeneratedToken};

use crate::{
    args::TokenCommand,
    exit::{Exit, Failure},
};

/// `trellis token …`
pub(crate) fn run(what: TokenCommand) -> Result<(), Failure> {
    match what {
        TokenCommand::Create {
            name,
            rights,
            file: Some(file),
            days,
            common,
        } => create(&name, &rights, days, &file, common.json),
        TokenCommand::Create {
            name,
            rights,
            file: None,
            days,
            common,
        } => tokens::create(NewToken { name, rights, days }, &common),
        TokenCommand::List { file, common } => tokens::list(file.as_deref(), &common),
        TokenCommand::Revoke {
            token,
            file,
            common,
        } => tokens::revoke(&token, file.as_deref(), &common),
    }
}

fn create(
    name: &str,
    rights: &[String],
    days: Option<u32>,
    file: &Path,
    as_json: bool,
) -> Result<(), Failure> {
    let token =
        GeneratedToken::new(name, rights, days).map_err(|why| Failure::new(Exit::Usage, why))?;
    if file == Path::new("-") {
        AccessFile::check(&token.entry)
            .map_err(|why| Failure::new(Exit::Usage, format!("the token's entry{why}")))?;
        print(&match as_json {
            true => format!(
                "{}\n",
                json!({ "token": token.secret, "entry": token.entry })
            ),
            false => format!("{}\n{}", token.secret, token.entry),
        });
        return Ok(());
    }
    append(file, &token.entry)?;
    print(&match as_json {
        true => format!("{}\n", json!({ "token": token.secret })),
        false => format!("{}\n", token.secret),
    });
    // Beside the token, so that `TOKEN=$(trellis token create …)` holds nothing else.
    eprintln!(
        "added the token to {}; nodes that read this file accept it within seconds",
        file.display()
    );
    Ok(())
}

/// Adds to the file what stands behind all that is there: comments, owner and mode stay as they are.
fn append(path: &Path, entry: &str) -> Result<(), Failure> {
    let shown = path.display();
    let failed = |error| Failure::new(Exit::System, format!("cannot write {shown}: {error}"));
    let opened = OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .open(path);
    let mut file = opened.map_err(failed)?;
    // `token revoke` rewrites the file under the same lock.
    file.lock().map_err(failed)?;
    let mut before = String::new();
    file.read_to_string(&mut before).map_err(failed)?;
    let gap = match before.as_str() {
        "" => "",
        text if text.ends_with('\n') => "\n",
        _ => "\n\n",
    };
    AccessFile::check(&format!("{before}{gap}{entry}"))
        .map_err(|why| Failure::new(Exit::Usage, format!("{shown}{why}")))?;
    file.write_all(format!("{gap}{entry}").as_bytes())
        .and_then(|()| file.sync_all())
        .map_err(failed)
}
