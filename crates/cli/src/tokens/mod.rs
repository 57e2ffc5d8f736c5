//! `trellis token list` and `revoke`, and the creation of replicated tokens.

mod file;

pub use file::rewrite as rewrite_file;

use std::path::Path;

use serde_json::json;
use trellis_api::{
    Operation as _,
    routes::{CreateToken, DeleteToken, ListTokens},
    tokens::{NewToken, TokenKind},
};

use crate::{
    args::CommonArgs,
    exit::{Exit, Failure},
    output::{notice, one_line, print, table::align_columns},
};
use file::TokenFile;

/// Creates a token that the cluster stores.
pub fn create(token: NewToken, common: &CommonArgs) -> Result<(), Failure> {
    let advice = match token.kind {
        Some(TokenKind::Sqs) => {
            "the cluster stores this access key, which is valid only for SQS requests"
        }
        _ => {
            "the cluster stores this token, which is valid only for the HTTP API; to create a token for the admin port, add --file with the path of the nodes' access file (the admin_access setting)"
        }
    };
    let response = common.connect()?.call(&CreateToken::request((), token))?;
    notice(advice);
    common.print(&response, |created| {
        credentials_text(created.access_key_id.as_deref(), &created.token)
    })
}

/// Formats a bearer token, or an access key as the environment variables that AWS clients read.
pub fn credentials_text(access_key_id: Option<&str>, secret: &str) -> String {
    match access_key_id {
        Some(id) => format!("AWS_ACCESS_KEY_ID={id}\nAWS_SECRET_ACCESS_KEY={secret}\n"),
        None => format!("{secret}\n"),
    }
}

/// Lists the tokens in an access file, or else those that the cluster stores.
pub fn list(file: Option<&Path>, common: &CommonArgs) -> Result<(), Failure> {
    let Some(path) = file else {
        let response = common.connect()?.call(&ListTokens::request((), ()))?;
        return common.print(&response, |list| {
            table(
                list.tokens
                    .iter()
                    .map(|token| row(&token.id, &token.name, &token.rights, token.until.clone())),
            )
        });
    };
    let entries = TokenFile::open(path, false)?.entries;
    print(&if common.json {
        format!("{}\n", json!({ "tokens": entries }))
    } else {
        table(
            entries
                .iter()
                .map(|entry| row(&entry.id, &entry.name, &entry.rights, entry.until.clone())),
        )
    });
    Ok(())
}

/// Revokes the token with this ID or name, in an access file or else in the cluster.
pub fn revoke(token: &str, file: Option<&Path>, common: &CommonArgs) -> Result<(), Failure> {
    let id = match file {
        Some(path) => {
            let file = TokenFile::open(path, true)?;
            let tokens = file.entries.iter().map(|entry| (&*entry.id, &*entry.name));
            let id = find_token_id(token, tokens.collect(), &path.display().to_string())?;
            file.remove(&id)?;
            id
        }
        None => {
            let client = common.connect()?;
            let list = client.call(&ListTokens::request((), ()))?.parse()?;
            let tokens = list.tokens.iter().map(|entry| (&*entry.id, &*entry.name));
            let id = find_token_id(token, tokens.collect(), "the cluster (see also --file)")?;
            client.call(&DeleteToken::request(id.clone(), ()))?;
            id
        }
    };
    common.print_done(&format!("revoked token {}", one_line(&id)));
    Ok(())
}

/// Returns the ID of the token whose ID or name is `wanted`, among `(id, name)` pairs. Fails if
/// there is none, or the name is ambiguous.
fn find_token_id(wanted: &str, tokens: Vec<(&str, &str)>, source: &str) -> Result<String, Failure> {
    if tokens.iter().any(|(id, _)| *id == wanted) {
        return Ok(wanted.to_owned());
    }
    let named = tokens.into_iter().filter(|(_, name)| *name == wanted);
    // The error does not repeat the argument, which may be the secret token itself.
    let reason = match &named.map(|(id, _)| id).collect::<Vec<_>>()[..] {
        [id] => return Ok((*id).to_owned()),
        [] => format!("no token in {source} has this ID or name"),
        ids => format!(
            "several tokens have this name; specify one ID: {}",
            ids.join(", ")
        ),
    };
    Err(Failure::new(Exit::Failed, reason))
}

fn row(id: &str, name: &str, rights: &[String], expiry: Option<String>) -> [String; 4] {
    [
        id,
        name,
        &rights.join(","),
        expiry.as_deref().unwrap_or("never"),
    ]
    .map(one_line)
}

fn table(rows: impl Iterator<Item = [String; 4]>) -> String {
    let header = ["id", "name", "rights", "expires"].map(str::to_owned);
    align_columns(&[header].into_iter().chain(rows).collect::<Vec<_>>())
}
