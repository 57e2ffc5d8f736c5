//! Replicated tokens and their permissions.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::fields::{integer, present};

/// A permission on a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// Read the queue and its messages.
    Read,
    /// Send messages.
    Produce,
    /// Pull and settle messages.
    Consume,
    /// Convert a tube to a queue with the default settings.
    Convert,
    /// Configure and purge the queue. Includes the other permissions.
    Admin,
}

impl Access {
    /// Whether this permission implies `other`.
    pub fn includes(self, other: Self) -> bool {
        self == other || self == Self::Admin
    }

    /// The name used in tokens.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Produce => "produce",
            Self::Consume => "consume",
            Self::Convert => "convert",
            Self::Admin => "admin",
        }
    }
}

/// How a token is presented.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TokenKind {
    /// In `Authorization: Bearer`.
    #[default]
    Bearer,
    /// As an access key that signs SQS requests.
    Sqs,
}

/// A token to create.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// A name that identifies the token's owner.
    #[schema(min_length = 1, max_length = 100, pattern = "^[ -~]+$")]
    pub name: String,
    /// Permissions: `read`, `produce`, `consume`, `convert` or `admin`, on all queues, on one
    /// (`read:emails`) or on a prefix (`read:mail-*`).
    #[schema(min_items = 1, max_items = 1_000)]
    pub rights: Vec<String>,
    /// Days until the token expires. Default: never.
    #[serde(
        default,
        deserialize_with = "integer",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = u32, required = false, minimum = 1, maximum = 36_500)]
    pub days: Option<u32>,
    /// Default: `bearer`. `sqs`
    #[serde(
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    #[schema(value_type = TokenKind, required = false)]
    pub kind: Option<TokenKind>,
}

/// A new token.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MadeToken {
    /// The ID by which the token is deleted.
    pub id: String,
    /// The value for `Authorization: Bearer`, or the secret of an access key. It cannot be
    /// retrieved later.
    pub token: String,
    /// The access key ID, if the kind is `sqs`. It cannot be retrieved later either.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub access_key_id: Option<String>,
}

/// The tokens of the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Tokens {
    /// Oldest first.
    pub tokens: Vec<Token>,
}

/// A token, without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Token {
    /// The ID by which the token is deleted.
    pub id: String,
    /// The name.
    pub name: String,
    /// The permissions.
    pub rights: Vec<String>,
    /// The lifetime in days. Omitted if the token does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = u32, required = false)]
    pub days: Option<u32>,
    /// When the token expires, in RFC 3339 format. Omitted if it does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = String, required = false)]
    pub until: Option<String>,
    /// Omitted for a bearer token.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = TokenKind, required = false)]
    pub kind: Option<TokenKind>,
}
