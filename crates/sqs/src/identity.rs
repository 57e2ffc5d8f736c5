//! `GetCallerIdentity` of STS, with which tools such as Terraform check their keys and find the
//! account for ARNs.

use serde::{Serialize, de::IgnoredAny};

use crate::{context::Context, error::Result};

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Identity {
    account: String,
    arn: String,
    user_id: String,
}

/// Names the caller by its access key's name. The key ID is part of the secret, so it never appears
/// in a response.
pub(crate) async fn of_caller(cx: &Context<'_>, _: IgnoredAny) -> Result<Identity> {
    let account = cx.endpoint.account.clone();
    let name = if cx.caller.has_token() {
        cx.caller.name()
    } else {
        "anonymous"
    };
    Ok(Identity {
        arn: format!("arn:aws:iam::{account}:user/{name}"),
        account,
        user_id: name.to_owned(),
    })
}
