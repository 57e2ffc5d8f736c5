//! Operations on replicated tokens.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use trellis_api::{
    Code, Problem, Request,
    fields::check_range,
    permissions::Permissions,
    routes,
    tokens::{MadeToken, Token, TokenKind, Tokens},
};
use trellis_node::DataPlane;
use trellis_queue::{Machine, managed::DocumentKind};

use super::token_file::{AccessFile, GeneratedToken, expiry_in};
use crate::{
    context::{Context, Reply},
    local::{LocalQueues, StateView},
};

/// The replicated document of a token. The field names are a stored format.
#[derive(Debug, Serialize, Deserialize)]
struct TokenDocument {
    name: String,
    rights: Vec<String>,
    days: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kind: Option<TokenKind>,
    /// The token in the syntax of the access file.
    entry: String,
}

/// Returns the token with this ID from this group's state, in the syntax of the access file.
pub(crate) async fn find_entry(local: &LocalQueues, id: &str) -> Result<Option<String>, Problem> {
    let read = |replica: &StateView<'_>| {
        let document = replica.machine.document(DocumentKind::Token, id)?;
        serde_json::from_slice::<TokenDocument>(&document.value).ok()
    };
    if let Some(stored) = local.read_local(read)? {
        return Ok(Some(stored.entry));
    }
    // The token may have just been created through another node.
    local.catch_up_shared().await?;
    Ok(local.read_local(read)?.map(|stored| stored.entry))
}

/// Returns the ID and the unparsed document of each token. Callers parse the documents after
/// releasing the state machine, because holding it blocks `apply`.
pub(super) fn token_documents(machine: &Machine) -> Vec<(String, Bytes)> {
    let documents = machine.documents(DocumentKind::Token);
    documents
        .map(|document| (document.name.clone(), document.value.clone()))
        .collect()
}

/// Returns the earliest expiry among the tokens of `file` and of the node's group, in Unix seconds.
pub fn earliest_token_expiry(data_plane: &DataPlane, file: Option<&AccessFile>) -> Option<i64> {
    let documents = data_plane.with_machine(token_documents).unwrap_or_default();
    let replicated = documents.iter().filter_map(|(_, document)| {
        expiry_in(
            &serde_json::from_slice::<TokenDocument>(document)
                .ok()?
                .entry,
        )
    });
    let earliest = replicated
        .chain(file.and_then(AccessFile::earliest_expiry))
        .min()?;
    Some(earliest.as_second())
}

pub(crate) async fn list(
    cx: &Context<'_>,
    _: Request<routes::ListTokens>,
) -> Result<Reply<Tokens>, Problem> {
    // A token's document is larger than its part of the list.
    let measure = |replica: &StateView<'_>| {
        let documents = replica.machine.documents(DocumentKind::Token);
        documents
            .map(|document| document.value.len())
            .sum::<usize>()
    };
    let bytes = cx.local.read_linearizable(measure).await?;
    let permit = cx
        .local
        .reserve_list_memory("the list of tokens", bytes)
        .await?;
    let documents = cx
        .local
        .read_local(|replica| token_documents(replica.machine))?;

    // The list has no pages, and tokens can fill the state's memory. Only one is parsed at a time.
    let mut json = Vec::with_capacity(bytes);
    json.extend_from_slice(br#"{"tokens":["#);
    for (index, token) in documents.into_iter().filter_map(parse_document).enumerate() {
        if index > 0 {
            json.push(b',');
        }
        serde_json::to_writer(&mut json, &token).map_err(|_| Problem::unexpected())?;
        tokio::task::coop::consume_budget().await;
    }
    json.extend_from_slice(b"]}");
    Ok(Reply::from_json(json.into()).with_permit(permit))
}

pub(super) fn parse_document((id, document): (String, Bytes)) -> Option<Token> {
    let stored: TokenDocument = serde_json::from_slice(&document).ok()?;
    Some(Token {
        id,
        name: stored.name,
        rights: stored.rights,
        days: stored.days,
        until: expiry_in(&stored.entry).map(|until| until.to_string()),
        kind: stored.kind,
    })
}

pub(crate) async fn create(
    cx: &Context<'_>,
    request: Request<routes::CreateToken>,
) -> Result<MadeToken, Problem> {
    let Request { body, .. } = request;
    let days = body.days.map(|days| check_range("days", days, 1..=36_500));
    let days = days.transpose()?;
    Permissions::check_new(&body.rights)
        .map_err(|reason| Problem::contradiction("rights", &reason))?;
    let kind = body.kind.filter(|kind| *kind == TokenKind::Sqs);
    let token = GeneratedToken::of_kind(kind.unwrap_or_default(), &body.name, &body.rights, days)
        .map_err(|reason| Problem::contradiction("name", &reason))?;
    let id = token.id;
    let stored = TokenDocument {
        name: body.name,
        rights: body.rights,
        days,
        kind,
        entry: token.entry,
    };
    let value = serde_json::to_vec(&stored).map_err(|_| Problem::unexpected())?;
    replace(cx.local, &id, 0, Some(value.into())).await?;
    tracing::info!(id, name = stored.name, rights = ?stored.rights, by = ?cx.caller, "token created");
    Ok(MadeToken {
        id,
        token: token.secret,
        access_key_id: token.access_key_id,
    })
}

pub(crate) async fn delete(
    cx: &Context<'_>,
    request: Request<routes::DeleteToken>,
) -> Result<(), Problem> {
    let Request { path: id, .. } = request;
    let name = id.clone();
    let read = move |replica: &StateView<'_>| {
        let document = replica.machine.document(DocumentKind::Token, &name);
        document.map(|document| document.version)
    };
    let missing = || Problem::new(Code::TokenNotFound, format!("token {id:?} does not exist"));
    let version = cx
        .local
        .read_linearizable(read)
        .await?
        .ok_or_else(missing)?;
    match replace(cx.local, &id, version, None).await {
        Err(problem) if problem.code() == Code::Conflict => Err(missing()),
        result => result.inspect(|()| tracing::info!(id, by = ?cx.caller, "token revoked")),
    }
}

async fn replace(
    local: &LocalQueues,
    id: &str,
    version: u64,
    value: Option<Bytes>,
) -> Result<(), Problem> {
    let result = local
        .replace_document(DocumentKind::Token, id, version, value)
        .await;
    result.map_err(|problem| match problem.code() {
        // Clients cannot see the version of a token, so the message must not name one.
        Code::Conflict => Problem::new(
            Code::Conflict,
            "another request changed the token: try again",
        ),
        _ => problem,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_of_a_generated_entry_is_found() {
        for days in [None, Some(2)] {
            let name = "until = 2030-01-31T00:00:00Z";
            let token = GeneratedToken::new(name, &["read".to_owned()], days).expect("a token");
            assert_eq!(expiry_in(&token.entry).is_some(), days.is_some());
        }
    }

    #[test]
    fn the_stored_format_is_unchanged() {
        let json = r#"{"name":"ann","rights":["read"],"days":2,"entry":"[[token]]"}"#;
        let stored: TokenDocument = serde_json::from_str(json).expect("a token");
        assert_eq!(serde_json::to_string(&stored).expect("JSON"), json);
    }
}
