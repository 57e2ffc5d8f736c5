//! The access file, a TOML list of tokens and beanstalkd clients. Replicated tokens are stored in
//! the same syntax.

use std::{collections::HashMap, fmt, path::PathBuf, sync::Arc};

use anyhow::anyhow;
use http::{HeaderMap, header};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use tokio::sync::watch;
use toml::value::Datetime;
use trellis_api::{permissions::Permissions, tokens::TokenKind};
use trellis_tls::{Reloadable, constant_time_eq, hmac_sha256, sha256};

use super::{
    client_list::{ClientEntry, ClientList, ClientOrigin, ListedClient},
    file_hash::hash_entries,
};

/// A file of tokens and clients that is reloaded when it changes.
#[derive(Clone, Debug)]
pub struct AccessFile(Reloadable<LoadedFile>);

struct LoadedFile {
    entries: Entries,
    hash: String,
}

struct Entries {
    tokens: Tokens,
    clients: ClientList,
}

/// Tokens by ID.
type Tokens = HashMap<String, Arc<TokenRecord>>;

#[derive(Debug)]
pub(crate) struct TokenRecord {
    pub name: String,
    pub permissions: Permissions,
    /// The hash of the secret or, for an access key, of the key ID.
    sha256: [u8; 32],
    /// The salt from which the secret of an SQS access key is derived. A bearer token has none.
    sqs_salt: Option<[u8; 32]>,
    expires_at: Option<Timestamp>,
}

impl TokenRecord {
    /// A token that another node has verified. No secret matches it.
    pub(super) fn verified(name: String, permissions: Permissions) -> Self {
        Self {
            name,
            permissions,
            sha256: [0; 32],
            sqs_salt: None,
            expires_at: None,
        }
    }

    /// Derives the secret of an access key. That requires both the key ID and the salt, so neither
    /// a backup (which has the salt) nor a client's log (which has the key ID) reveals it.
    pub(super) fn secret_of(&self, key_id: &str) -> Option<String> {
        self.sqs_salt.map(|salt| derive_secret(&salt, key_id))
    }
}

/// Why a request has no valid token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TokenError {
    Missing,
    /// The request is a webhook delivery without a token. Webhook deliveries need a token even on a
    /// port where other clients do not.
    MissingInWebhook,
    /// The token is malformed or unknown, or its secret is wrong.
    Invalid,
    Expired,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileContents {
    #[serde(default)]
    token: Vec<FileEntry>,
    #[serde(default)]
    client: Vec<ClientEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileEntry {
    id: String,
    name: String,
    rights: Vec<String>,
    sha256: String,
    sqs_salt: Option<String>,
    until: Option<Datetime>,
}

impl AccessFile {
    /// Opens and watches the file.
    pub fn open(path: PathBuf) -> anyhow::Result<Self> {
        let display_path = path.display().to_string();
        let read = move |files: &[Vec<u8>]| {
            parse_file(&files[0])
                .map(|entries| LoadedFile {
                    entries,
                    hash: hash_entries(&files[0]),
                })
                .map_err(|reason| anyhow!("{display_path}{reason}"))
        };
        Reloadable::new("access file", vec![path], read).map(Self)
    }

    /// Validates the contents of an access file. The error text is worded to be appended to the
    /// file's name.
    pub fn check(text: &str) -> Result<(), String> {
        parse(text.as_bytes()).map(drop)
    }

    /// Returns a short hash of the loaded entries, which is not secret.
    pub fn entries_hash(&self) -> String {
        self.0.get().hash.clone()
    }

    /// See [`Reloadable::reload_error`].
    pub fn reload_error(&self) -> Option<String> {
        self.0.reload_error()
    }

    /// See [`Reloadable::refresh`].
    pub fn refresh(&self) {
        self.0.refresh();
    }

    /// Whether the file identifies any beanstalkd client.
    pub fn has_clients(&self) -> bool {
        !self.0.get().entries.clients.is_empty()
    }

    /// Describes the `[[client]]` entries that no connection can match.
    pub fn unmatchable_clients(&self, checks_certificates: bool) -> Vec<String> {
        self.0
            .get()
            .entries
            .clients
            .unmatchable(checks_certificates)
    }

    /// Whether a `[[client]]` entry that grants some right has a name that passes `test`.
    pub fn grants_rights_to(&self, test: impl Fn(&str) -> bool) -> bool {
        let file = self.0.get();
        let clients = &file.entries.clients;
        clients.any(|client| test(&client.name) && client.permissions != Permissions::default())
    }

    pub(super) fn client(&self, origin: &ClientOrigin) -> Option<ListedClient> {
        self.0.get().entries.clients.find(origin).cloned()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<()> {
        self.0.subscribe()
    }

    /// Verifies `Authorization: Bearer trl_ID_SECRET`.
    pub(super) fn bearer(&self, headers: &HeaderMap) -> Result<Arc<TokenRecord>, TokenError> {
        find(
            &self.0.get().entries.tokens,
            bearer(headers)?,
            Timestamp::now(),
        )
    }

    pub(super) fn earliest_expiry(&self) -> Option<Timestamp> {
        earliest_expiry(&self.0.get().entries.tokens)
    }

    /// Returns the permissions of each token that has not expired.
    pub(super) fn token_permissions(&self, now: Timestamp) -> Vec<Permissions> {
        let file = self.0.get();
        let tokens = file.entries.tokens.values();
        tokens
            .filter(|token| token.expires_at.is_none_or(|until| until > now))
            .map(|token| token.permissions.clone())
            .collect()
    }

    pub(super) fn client_permissions(&self) -> Vec<Permissions> {
        self.0.get().entries.clients.permissions()
    }

    /// Looks up an access key.
    pub(super) fn access_key(&self, key_id: &str) -> Result<Arc<TokenRecord>, TokenError> {
        find_key(&self.0.get().entries.tokens, key_id)
    }
}

/// Returns when the token in `entry` expires. The entry must come from a [`GeneratedToken`]. Only
/// one line is parsed, because callers inspect every token and the permissions can be long.
pub(super) fn expiry_in(entry: &str) -> Option<Timestamp> {
    let until = entry.lines().find_map(|line| line.strip_prefix("until = "));
    until?.parse().ok()
}

/// Returns `entry` without its `convert` permissions, or `None` if it has none. The entry must come
/// from a [`GeneratedToken`].
pub(super) fn without_convert(entry: &str) -> Option<String> {
    let line = entry
        .lines()
        .find(|line| line.starts_with("rights = ") && line.contains("convert"))?;
    let token = parse(entry.as_bytes()).ok()?.into_values().next()?;
    let (others, _) = token.permissions.split_convert();
    if others == token.permissions {
        return None;
    }
    let rights = toml::Value::from(others.names());
    Some(entry.replace(&format!("\n{line}"), &format!("\nrights = {rights}")))
}

fn earliest_expiry(tokens: &Tokens) -> Option<Timestamp> {
    tokens.values().filter_map(|token| token.expires_at).min()
}

/// Looks up an access key in `entry`, the text of a single token.
pub(super) fn access_key_in(entry: &str, key_id: &str) -> Result<Arc<TokenRecord>, TokenError> {
    find_key(
        &parse(entry.as_bytes()).map_err(|_| TokenError::Invalid)?,
        key_id,
    )
}

/// Extracts the token ID from an access key ID, which consists of `TRL`, the token ID and 32 random
/// hexadecimal digits.
pub(super) fn token_id_of_key(key_id: &str) -> Option<String> {
    let rest = key_id.strip_prefix("TRL")?;
    Some(
        rest.get(..rest.len().checked_sub(32)?)?
            .to_ascii_lowercase(),
    )
}

fn find_key(tokens: &Tokens, key_id: &str) -> Result<Arc<TokenRecord>, TokenError> {
    let id = token_id_of_key(key_id).ok_or(TokenError::Invalid)?;
    let entry = tokens.get(&id).filter(|entry| entry.sqs_salt.is_some());
    verify(entry, key_id, Timestamp::now())
}

fn derive_secret(salt: &[u8; 32], key_id: &str) -> String {
    hex::encode(hmac_sha256(salt, &[key_id.as_bytes()]))
}

/// The bearer token of a request; empty if the header has another scheme.
pub(super) fn bearer(headers: &HeaderMap) -> Result<&str, TokenError> {
    let value = headers
        .get(header::AUTHORIZATION)
        .ok_or(TokenError::Missing)?;
    let token = value.to_str().ok().and_then(|text| {
        let (scheme, token) = text.split_once(' ')?;
        scheme
            .eq_ignore_ascii_case("bearer")
            .then_some(token.trim())
    });
    Ok(token.unwrap_or_default())
}

/// Verifies a request's bearer token against `entry`, the text of a single token.
pub(super) fn bearer_in(entry: &str, headers: &HeaderMap) -> Result<Arc<TokenRecord>, TokenError> {
    let tokens = parse(entry.as_bytes()).map_err(|_| TokenError::Invalid)?;
    find(&tokens, bearer(headers)?, Timestamp::now())
}

fn find(tokens: &Tokens, token: &str, now: Timestamp) -> Result<Arc<TokenRecord>, TokenError> {
    let parts = token
        .strip_prefix("trl_")
        .and_then(|rest| rest.split_once('_'));
    let (id, secret) = parts.ok_or(TokenError::Invalid)?;
    // Clients log their access key ID, so it must not work as a bearer secret.
    verify(
        tokens.get(id).filter(|entry| entry.sqs_salt.is_none()),
        secret,
        now,
    )
}

fn verify(
    entry: Option<&Arc<TokenRecord>>,
    presented: &str,
    now: Timestamp,
) -> Result<Arc<TokenRecord>, TokenError> {
    let hash = sha256(presented.as_bytes());
    // Compare even if the ID is unknown, so that timing does not distinguish that from a wrong
    // secret.
    let expected = entry.map_or([0; 32], |entry| entry.sha256);
    let matches = constant_time_eq(&hash, &expected);
    let entry = entry.filter(|_| matches).ok_or(TokenError::Invalid)?;
    if entry.expires_at.is_some_and(|until| until <= now) {
        return Err(TokenError::Expired);
    }
    Ok(Arc::clone(entry))
}

/// Parses an access file. An error names the line or the entry, if any, and is worded to be
/// appended to the file's name.
fn parse_file(bytes: &[u8]) -> Result<Entries, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| " is not valid UTF-8".to_owned())?;
    let contents: FileContents = toml::from_str(text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start));
        let line = before.map_or(1, |before| before.matches('\n').count() + 1);
        let message = error
            .message()
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        format!(", line {line}: {message}")
    })?;
    let mut tokens = Tokens::new();
    for token in contents.token {
        let named = format!(", token {:?}: ", token.name);
        let invalid = |reason: &str| format!("{named}{reason}");
        let until = token.until.map(|until| {
            let reason = format!(
                "invalid until {until}; expected a time with a zone, such as 2030-01-31T00:00:00Z"
            );
            parse_expiry(&until).ok_or_else(|| invalid(&reason))
        });
        let entry = TokenRecord {
            permissions: Permissions::parse(&token.rights).map_err(|reason| invalid(&reason))?,
            sha256: from_hex(&token.sha256)
                .ok_or_else(|| invalid("sha256 must have 64 hexadecimal digits"))?,
            sqs_salt: (token.sqs_salt.as_deref())
                .map(|salt| {
                    from_hex(salt)
                        .ok_or_else(|| invalid("sqs_salt must have 64 hexadecimal digits"))
                })
                .transpose()?,
            expires_at: until.transpose()?,
            name: token.name,
        };
        if tokens.insert(token.id, Arc::new(entry)).is_some() {
            return Err(invalid("another token has the same id"));
        }
    }
    Ok(Entries {
        tokens,
        clients: ClientList::parse(contents.client)?,
    })
}

/// As [`parse_file`], but returns only the tokens.
fn parse(bytes: &[u8]) -> Result<Tokens, String> {
    parse_file(bytes).map(|entries| entries.tokens)
}

fn parse_expiry(until: &Datetime) -> Option<Timestamp> {
    // 9999-12-31 is a common way to write "never", and lies just outside the range of `Timestamp`.
    let is_never = until.offset.is_some() && until.date?.year == 9999;
    until
        .to_string()
        .parse()
        .ok()
        .or(is_never.then_some(Timestamp::MAX))
}

fn from_hex(text: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(text).ok()
}

/// A newly generated token.
pub struct GeneratedToken {
    /// The ID by which it is revoked.
    pub id: String,
    /// The access key ID, if it is an access key.
    pub access_key_id: Option<String>,
    /// The secret for the token's owner. It is shown once and is not stored.
    pub secret: String,
    /// The `[[token]]` entry for the access file.
    pub entry: String,
}

impl GeneratedToken {
    /// Generates a token that expires after `days`, if given.
    pub fn new(name: &str, permissions: &[String], days: Option<u32>) -> Result<Self, String> {
        Self::of_kind(TokenKind::Bearer, name, permissions, days)
    }

    /// As [`Self::new`], for a token of any kind.
    pub fn of_kind(
        kind: TokenKind,
        name: &str,
        permissions: &[String],
        days: Option<u32>,
    ) -> Result<Self, String> {
        Permissions::check_new(permissions)?;
        if name.is_empty() || name.len() > 100 || name.chars().any(char::is_control) {
            return Err(format!(
                "invalid name {name:?}; expected 1 to 100 bytes of printable text"
            ));
        }
        // This generator is cryptographically secure. The system seeds it, or the simulation does.
        let id = hex::encode(rand::random::<[u8; 6]>());
        let random = rand::random::<[u8; 32]>();
        let access_key_id = (kind == TokenKind::Sqs)
            .then(|| format!("TRL{id}{:032x}", rand::random::<u128>()).to_ascii_uppercase());
        let digits = hex::encode(random);
        let hash = hex::encode(sha256(access_key_id.as_ref().unwrap_or(&digits).as_bytes()));
        let quoted = |text: &str| toml::Value::from(text).to_string();
        let permissions = permissions
            .iter()
            .map(|right| quoted(right))
            .collect::<Vec<_>>()
            .join(", ");
        let name = quoted(name);
        let mut entry = format!(
            "[[token]]\nid = \"{id}\"\nname = {name}\nrights = [{permissions}]\nsha256 = \"{hash}\"\n"
        );
        let secret = match &access_key_id {
            Some(key_id) => {
                entry.push_str(&format!("sqs_salt = \"{digits}\"\n"));
                derive_secret(&random, key_id)
            }
            None => format!("trl_{id}_{digits}"),
        };
        if let Some(days) = days {
            let until =
                Timestamp::now().checked_add(SignedDuration::from_hours(24 * i64::from(days)));
            let until = until.map_err(|_| "the token would expire after the year 9999")?;
            entry.push_str(&format!("until = {until:.0}\n"));
        }
        Ok(Self {
            id,
            access_key_id,
            secret,
            entry,
        })
    }
}

impl fmt::Debug for GeneratedToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GeneratedToken")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Missing => "no token was provided",
            Self::MissingInWebhook => "webhooks are not trusted",
            Self::Invalid => "unknown token",
            Self::Expired => "the token has expired",
        })
    }
}

#[cfg(test)]
mod tests {
    use trellis_api::permissions::Permission;

    use super::*;

    fn token(name: &str, permissions: &str, days: Option<u32>) -> GeneratedToken {
        GeneratedToken::new(name, &[permissions.to_owned()], days).expect("a token")
    }

    #[test]
    fn a_token_grants_its_permissions_until_it_expires() {
        let (ann, bob) = (
            token("ann", "backup", Some(2)),
            token("bob \"b\"", "admin", None),
        );
        let tokens =
            parse(format!("# ours\n{}\n{}", ann.entry, bob.entry).as_bytes()).expect("a file");
        let now = Timestamp::now();
        let found = find(&tokens, &ann.secret, now).expect("Ann");
        assert_eq!(found.name, "ann");
        assert!(
            found.permissions.allows(Permission::Backup)
                && !found.permissions.allows(Permission::Cluster)
        );
        let later = now + SignedDuration::from_hours(72);
        assert_eq!(
            find(&tokens, &ann.secret, later).expect_err("an expired token"),
            TokenError::Expired
        );
        assert_eq!(
            find(&tokens, &bob.secret, later).expect("Bob").name,
            "bob \"b\""
        );
    }

    #[test]
    fn a_token_may_expire_at_the_end_of_the_calendar() {
        let ann = token("ann", "admin", None);
        let tokens =
            parse(format!("{}until = 9999-12-31T23:59:59Z", ann.entry).as_bytes()).expect("a file");
        assert!(find(&tokens, &ann.secret, Timestamp::now()).is_ok());
    }

    #[test]
    fn no_part_of_a_token_is_enough() {
        let (ann, bob) = (token("ann", "admin", None), token("bob", "admin", None));
        let tokens = parse(ann.entry.as_bytes()).expect("a file");
        let (id, secret) = ann.secret.rsplit_once('_').expect("two parts");
        let (_, others) = bob.secret.rsplit_once('_').expect("two parts");
        let cut = &ann.secret[..ann.secret.len() - 1];
        for invalid in [
            "",
            "trl_",
            "trl__",
            id,
            secret,
            cut,
            &bob.secret,
            &format!("{id}_"),
            &format!("{id}_{others}"),
            &format!("trl_none_{secret}"),
            &format!("{}0", ann.secret),
        ] {
            let found = find(&tokens, invalid, Timestamp::now());
            assert_eq!(found.expect_err(invalid), TokenError::Invalid);
        }
    }

    #[test]
    fn errors_name_their_position() {
        let good = token("ann", "read", None).entry;
        let changed =
            |from: &str, to: &str| parse(good.replace(from, to).as_bytes()).expect_err(to);
        assert_eq!(
            changed("name", "nam"),
            ", line 3: unknown field `nam`, expected one of `id`, `name`, `rights`, `sha256`, `sqs_salt`, `until`"
        );
        assert!(
            changed("\"read\"", "\"reed\"")
                .starts_with(", token \"ann\": invalid permission \"reed\"; expected ")
        );
        assert!(changed("sha256 = \"", "sha256 = \"0").contains("64 hexadecimal digits"));
        assert!(
            changed("sha256", "until = 2030-01-31\nsha256").contains("expected a time with a zone")
        );
        let twice = parse(format!("{good}{good}").as_bytes()).expect_err("a duplicate ID");
        assert_eq!(twice, ", token \"ann\": another token has the same id");
        assert_eq!(parse(b"\xff").expect_err("bytes"), " is not valid UTF-8");
        assert!(parse(b"").expect("an empty file is valid").is_empty());
    }
}
