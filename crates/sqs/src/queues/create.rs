//! The `CreateQueue` action. It also succeeds if the queue already exists with the requested
//! attributes.

use std::collections::BTreeMap;

use serde::Deserialize;
use trellis_api::{
    Code,
    sqs::{FIFO_SUFFIX, default_policy, has_fifo_name, mismatch},
    tokens::Access,
};
use trellis_queue::managed::{ManagedView, SetQueue};
use trellis_types::{TubeName, shell_word};

use super::{
    attributes::{self, Attribute},
    lookup,
    read::QueueUrl,
    redrive,
    settings::SettingsDraft,
};
use crate::{
    context::Context,
    error::{Error, Kind, Result, invalid},
};

const NAME_BYTES_MAX: usize = 80;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct CreateQueue {
    queue_name: String,
    #[serde(default)]
    attributes: BTreeMap<String, String>,
    #[serde(default, rename = "tags")]
    tags: BTreeMap<String, String>,
}

pub(crate) async fn create(cx: &Context<'_>, request: CreateQueue) -> Result<QueueUrl> {
    let name = parse_name(&request.queue_name)?;
    cx.check_visible(&name)?;
    // Workers that start together all create their queue. After a conflict, the second iteration
    // compares the request with the queue that now exists.
    for _ in 0..2 {
        let view = cx.local.queue(&name).await?.0;
        let has_jobs = view.as_ref().is_some_and(|counts| {
            counts.ready + counts.delayed + counts.in_flight + counts.buried > 0
        });
        let result = match view.and_then(|view| view.managed) {
            Some(existing) => check_matches_existing(cx, &request, &name, existing),
            None => create_new(cx, &request, &name, has_jobs).await,
        };
        if !matches!(&result, Err(Error::Service(problem)) if problem.code() == Code::Conflict) {
            return result.map(|()| QueueUrl::new(cx, &name));
        }
    }
    Err(Kind::ServiceUnavailable
        .error("the queue is being created and deleted concurrently: retry the request"))
}

fn parse_name(name: &str) -> Result<TubeName> {
    let stem = name.strip_suffix(FIFO_SUFFIX).unwrap_or(name);
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_valid = name.len() <= NAME_BYTES_MAX && !stem.is_empty() && stem.bytes().all(is_allowed);
    let parsed = TubeName::parse(name.as_bytes()).ok().filter(|_| is_valid);
    parsed.ok_or_else(|| {
        invalid(format!(
            "a queue name has 1 to {NAME_BYTES_MAX} letters, digits, hyphens or underscores, including the suffix {FIFO_SUFFIX} of a \
             FIFO queue, and does not start with a hyphen"
        ))
    })
}

impl CreateQueue {
    fn is_fifo(&self) -> Result<Option<bool>> {
        let value = self.attributes.get_key_value("FifoQueue");
        value
            .map(|(name, value)| Attribute { name, value }.flag())
            .transpose()
    }
}

/// Checks that an existing queue matches the request. Only the attributes and tags that the request
/// names are compared.
fn check_matches_existing(
    cx: &Context<'_>,
    request: &CreateQueue,
    name: &TubeName,
    existing: ManagedView,
) -> Result<()> {
    if existing.deleting {
        return Err(
            Kind::QueueDeletedRecently.error("the queue is still being deleted: retry the request")
        );
    }
    if let Some(mismatch) = mismatch(name, &existing.policy) {
        return Err(Kind::QueueNameExists.error(format!(
            "the queue already exists and {mismatch}; convert it with `trellis queues set {word} --sqs`", word = shell_word(name))));
    }
    let differs = |attribute_name: &str| {
        Kind::QueueNameExists.error(format!(
            "the queue already exists with a different value for {attribute_name}"
        ))
    };
    let existing = SettingsDraft::new(name, existing.policy, &existing.annotations);
    if request
        .is_fifo()?
        .is_some_and(|is_fifo| is_fifo != existing.settings.is_fifo())
    {
        return Err(differs("FifoQueue"));
    }
    let mut wanted = existing.clone();
    attributes::apply(cx, &mut wanted, &request.attributes)?;
    wanted.add_tags(&request.tags)?;
    let [before, after] = [&existing, &wanted].map(|draft| attributes::render(cx, &draft.settings));
    match request
        .attributes
        .keys()
        .find(|name| before.get(name.as_str()) != after.get(name.as_str()))
    {
        Some(attribute) => Err(differs(attribute)),
        None if wanted.annotations.tags != existing.annotations.tags => Err(differs("a tag")),
        None => Ok(()),
    }
}

async fn create_new(
    cx: &Context<'_>,
    request: &CreateQueue,
    name: &TubeName,
    has_jobs: bool,
) -> Result<()> {
    cx.check(Access::Admin, name)?;
    let is_fifo = request.is_fifo()?.unwrap_or(false);
    if is_fifo != has_fifo_name(name) {
        return Err(invalid(format!(
            "the name must end with {FIFO_SUFFIX} if, and only if, FifoQueue is true"
        )));
    }
    let mut draft = SettingsDraft::new(name, default_policy(name, has_jobs), &[]);
    attributes::apply(cx, &mut draft, &request.attributes)?;
    draft.add_tags(&request.tags)?;
    redrive::check_target(cx, None, &draft.settings)?;
    trellis_service::claim_queue(cx.local, cx.caller, name).await?;
    let now = lookup::wall_ms(cx.local)? / 1_000;
    (draft.settings.sqs.created, draft.settings.sqs.modified) = (now, now);
    let (policy, annotations) = draft.into_stored();
    let set = SetQueue {
        tube: name.clone(),
        version: Some(0),
        policy,
        salt: rand::random(),
        queues_max: None,
        annotations,
    };
    let subject = format!("{name} {:?}", request.attributes);
    cx.audit(subject, async {
        Ok(cx.local.execute(set).await.map(|_| None)?)
    })
    .await
    .map(drop)
}
