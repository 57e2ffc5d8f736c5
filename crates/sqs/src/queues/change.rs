//! `SetQueueAttributes`, `TagQueue` and `UntagQueue`.

use std::collections::BTreeMap;

use serde::Deserialize;
use trellis_api::{Problem, tokens::Access};
use trellis_queue::managed::ManagedView;
use trellis_service::{update_queue, wait_for_settings};
use trellis_types::TubeName;

use super::{attributes, lookup, redrive, settings::SettingsDraft};
use crate::{
    context::Context,
    error::{Result, missing},
    json::Empty,
};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct SetQueueAttributes {
    queue_url: String,
    attributes: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct TagQueue {
    queue_url: String,
    tags: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct UntagQueue {
    queue_url: String,
    tag_keys: Vec<String>,
}

pub(crate) async fn set_attributes(cx: &Context<'_>, request: SetQueueAttributes) -> Result<Empty> {
    let name = cx.queue_name(&request.queue_url, Access::Admin)?;
    let change = update(cx, &name, |draft| {
        draft.settings.sqs.modified = lookup::wall_ms(cx.local)? / 1_000;
        attributes::apply(cx, draft, &request.attributes)
    });
    cx.audit(format!("{name} {:?}", request.attributes), change)
        .await
}

pub(crate) async fn tag(cx: &Context<'_>, request: TagQueue) -> Result<Empty> {
    let name = cx.queue_name(&request.queue_url, Access::Admin)?;
    if request.tags.is_empty() {
        return Err(missing("Tags"));
    }
    let change = update(cx, &name, |draft| draft.add_tags(&request.tags));
    cx.audit(format!("{name} {:?}", request.tags.keys()), change)
        .await
}

pub(crate) async fn untag(cx: &Context<'_>, request: UntagQueue) -> Result<Empty> {
    let name = cx.queue_name(&request.queue_url, Access::Admin)?;
    let change = update(cx, &name, |draft| {
        draft
            .annotations
            .tags
            .retain(|key, _| !request.tag_keys.contains(key));
        Ok(())
    });
    cx.audit(format!("{name} {:?}", request.tag_keys), change)
        .await
}

/// Changes an existing queue. It returns `None` as the number of affected messages, for
/// [`Context::audit`].
pub(super) async fn update(
    cx: &Context<'_>,
    name: &TubeName,
    modify: impl Fn(&mut SettingsDraft) -> Result<()>,
) -> Result<Option<u64>> {
    let change = |before: Option<&ManagedView>| -> Result<_> {
        let before = before
            .filter(|queue| !queue.deleting)
            .ok_or_else(|| Problem::no_queue(name.as_str()))?;
        let mut draft = SettingsDraft::new(name, before.policy.clone(), &before.annotations);
        modify(&mut draft)?;
        redrive::check_target(cx, Some(before), &draft.settings)?;
        Ok(draft.into_stored())
    };
    update_queue(cx.local, name, change).await?;
    wait_for_settings(cx.local, name).await?;
    Ok(None)
}
