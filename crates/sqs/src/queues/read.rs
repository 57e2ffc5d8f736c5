//! `GetQueueUrl`, `GetQueueAttributes` and `ListQueueTags`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use trellis_api::tokens::Access;
use trellis_push::Annotations;
use trellis_types::TubeName;

use super::{attributes, lookup, settings::Settings};
use crate::{
    context::Context,
    error::{Result, invalid},
};

/// The request of an action that takes only a queue, and the response of one that returns only its
/// URL.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct QueueUrl {
    pub(super) queue_url: String,
}

impl QueueUrl {
    pub(super) fn new(cx: &Context<'_>, name: &TubeName) -> Self {
        Self {
            queue_url: cx.endpoint.url(name.as_str()),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct GetQueueUrl {
    queue_name: String,
    #[serde(rename = "QueueOwnerAWSAccountId")]
    account: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct GetQueueAttributes {
    queue_url: String,
    #[serde(default)]
    attribute_names: Vec<String>,
    #[serde(flatten)]
    others: NumberedNames,
}

/// The unknown members of a request. Kombu 5.3 and 5.4 put the Query protocol's `AttributeName.N`
/// into JSON, so those are accepted. Any other is refused.
#[derive(Deserialize)]
#[serde(transparent)]
pub(crate) struct NumberedNames(BTreeMap<String, Value>);

impl NumberedNames {
    pub(crate) fn append_to(self, names: &mut Vec<String>) -> Result<()> {
        for (member, value) in self.0 {
            match value {
                Value::String(name) if member.starts_with("AttributeName.") => names.push(name),
                Value::Null => {}
                _ => return Err(invalid(format!("unknown field `{member}`"))),
            }
        }
        Ok(())
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Attributes {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    attributes: BTreeMap<&'static str, String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Tags {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, String>,
}

pub(crate) async fn url(cx: &Context<'_>, request: GetQueueUrl) -> Result<QueueUrl> {
    let name = cx
        .endpoint
        .queue(request.account.as_deref(), &request.queue_name)?;
    cx.check_visible(&name)?;
    lookup::current_queue(cx.local, &name).await?;
    Ok(QueueUrl::new(cx, &name))
}

pub(crate) async fn attributes(
    cx: &Context<'_>,
    request: GetQueueAttributes,
) -> Result<Attributes> {
    let name = cx.queue_name(&request.queue_url, Access::Read)?;
    let mut wanted = request.attribute_names;
    request.others.append_to(&mut wanted)?;
    let (view, managed) = lookup::current_queue(cx.local, &name).await?;
    let settings = Settings::new(&name, managed.policy, &managed.annotations);
    let mut attributes = attributes::render(cx, &settings);
    // A message that waits for a retry has been received, so it counts as hidden instead of
    // delayed.
    attributes.extend([
        ("ApproximateNumberOfMessages", view.ready.to_string()),
        (
            "ApproximateNumberOfMessagesDelayed",
            (view.delayed - view.delayed_retries).to_string(),
        ),
        (
            "ApproximateNumberOfMessagesNotVisible",
            (view.in_flight + view.delayed_retries).to_string(),
        ),
        ("CreatedTimestamp", settings.sqs.created.to_string()),
        ("LastModifiedTimestamp", settings.sqs.modified.to_string()),
        ("QueueArn", cx.endpoint.arn(&name)),
    ]);
    let is_known = |name: &str| {
        name == "All"
            || attributes.contains_key(name)
            || attributes::OPTIONAL_ATTRIBUTES.contains(&name)
    };
    if let Some(name) = wanted.iter().find(|name| !is_known(name)) {
        return Err(attributes::unknown(name, settings.is_fifo()));
    }
    attributes.retain(|name, _| {
        wanted
            .iter()
            .any(|wanted| wanted == name || wanted == "All")
    });
    Ok(Attributes { attributes })
}

pub(crate) async fn tags(cx: &Context<'_>, request: QueueUrl) -> Result<Tags> {
    let name = cx.queue_name(&request.queue_url, Access::Read)?;
    let (_, managed) = lookup::current_queue(cx.local, &name).await?;
    Ok(Tags {
        tags: Annotations::read(&managed.annotations).tags,
    })
}
