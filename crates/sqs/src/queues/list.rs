//! `ListQueues` and `ListDeadLetterSourceQueues`.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use trellis_api::tokens::Access;
use trellis_service::query_other_lists;
use trellis_types::{TubeName, limits};

use super::lookup;
use crate::{
    context::{Context, may_look_up},
    error::{Kind, Result, invalid},
    json::within,
};

const RESULTS_MAX: u32 = 1_000;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct ListQueues {
    queue_name_prefix: Option<String>,
    next_token: Option<String>,
    max_results: Option<i64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
pub(crate) struct ListSources {
    queue_url: String,
    next_token: Option<String>,
    max_results: Option<i64>,
}

#[derive(Serialize)]
#[serde(untagged, rename_all_fields = "PascalCase")]
pub(crate) enum List {
    Queues {
        #[serde(skip_serializing_if = "Vec::is_empty")]
        queue_urls: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        next_token: Option<String>,
    },
    Sources {
        #[serde(rename = "queueUrls")]
        queue_urls: Vec<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        next_token: Option<String>,
    },
    /// The response to another group: this group's first matches, one more than fit on the page.
    Names(Vec<String>),
}

pub(crate) async fn queues(cx: &Context<'_>, request: ListQueues) -> Result<List> {
    let page = Page::new(request.next_token.clone(), request.max_results)?;
    let prefix = request.queue_name_prefix.clone().unwrap_or_default();
    // Such a prefix matches nothing, and may be too large to forward.
    if prefix.len() > limits::TUBE_NAME_BYTES_MAX {
        return Ok(List::Queues {
            queue_urls: Vec::new(),
            next_token: None,
        });
    }
    // One more name than fits shows whether a page follows.
    let mut names = local_names(cx, prefix, page.after.clone(), page.size() + 1).await?;
    if cx.caller.is_forwarded() {
        return Ok(List::Names(names));
    }
    // Without `MaxResults`, a node of 0.9.0 would return all its matches.
    let raw = cx.to_forwarded_read(&ListQueues {
        max_results: request.max_results.or(Some(RESULTS_MAX.into())),
        ..request
    });
    let (lists, _permit) = query_other_lists::<Vec<String>>(cx.local, cx.caller, &raw).await?;
    for (group, found) in lists {
        // Fail if a group is missing, because a partial list would make tools believe that queues
        // were deleted.
        let unavailable =
            || Kind::ServiceUnavailable.error(format!("shard {group} did not respond"));
        names.extend(found.ok_or_else(unavailable)?);
    }
    let (queue_urls, next_token) = page.select(cx, names);
    Ok(List::Queues {
        queue_urls,
        next_token,
    })
}

pub(crate) async fn sources(cx: &Context<'_>, request: ListSources) -> Result<List> {
    let name = cx.queue_name(&request.queue_url, Access::Read)?;
    let page = Page::new(request.next_token, request.max_results)?;
    lookup::settings(cx.local, &name).await?;
    let sources = lookup::sources(cx.local, &name).await?;
    let visible = sources.iter().filter(|name| may_look_up(cx.caller, name));
    let (queue_urls, next_token) = page.select(cx, visible.map(TubeName::to_string).collect());
    Ok(List::Sources {
        queue_urls,
        next_token,
    })
}

/// Returns the first `count` matches of this group that follow `after`.
async fn local_names(
    cx: &Context<'_>,
    prefix: String,
    after: Option<TubeName>,
    count: usize,
) -> Result<Vec<String>> {
    let caller = cx.caller.clone();
    let names = cx.local.read_page(move |replica| {
        let after = after.as_ref().map_or("", TubeName::as_str);
        let queues = replica.machine.queues_by_name(&prefix, after);
        queues
            .filter(|(name, queue)| !queue.deleting && may_look_up(&caller, name))
            .take(count)
            .map(|(name, _)| name.to_string())
            .collect()
    });
    Ok(names.await?)
}

struct Page {
    after: Option<TubeName>,
    max: Option<u32>,
}

impl Page {
    fn new(token: Option<String>, max: Option<i64>) -> Result<Self> {
        let parse = |token: String| {
            let name = URL_SAFE_NO_PAD
                .decode(token)
                .ok()
                .and_then(|name| TubeName::parse(&name).ok());
            name.ok_or_else(|| invalid("invalid NextToken"))
        };
        let after = token
            .filter(|token| !token.is_empty())
            .map(parse)
            .transpose()?;
        Ok(Self {
            after,
            max: within("MaxResults", max, 1..=RESULTS_MAX)?,
        })
    }

    fn size(&self) -> usize {
        self.max.unwrap_or(RESULTS_MAX) as usize
    }

    /// Returns the URLs of this page and the token for the next. As on AWS, only a request with
    /// `MaxResults` gets a token.
    fn select(&self, cx: &Context<'_>, mut names: Vec<String>) -> (Vec<String>, Option<String>) {
        names.retain(|name| {
            self.after
                .as_ref()
                .is_none_or(|after| name.as_str() > after.as_str())
        });
        names.sort_unstable();
        let max = self.size();
        let token = (self.max.is_some() && names.len() > max)
            .then(|| URL_SAFE_NO_PAD.encode(&names[max - 1]));
        (
            names
                .iter()
                .take(max)
                .map(|name| cx.endpoint.url(name))
                .collect(),
            token,
        )
    }
}
