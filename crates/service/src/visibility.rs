//! What a caller may see of its dead letters while they are in a queue that it may not read.

use std::{borrow::Cow, sync::Arc};

use trellis_api::{permissions::Permission, tokens::Access};
use trellis_queue::managed::{MessageView, Phase};
use trellis_types::{Seconds, TubeName};

use crate::auth::access::Caller;

/// The queues whose activity a response may describe. The default includes all queues.
#[derive(Clone, Default)]
pub(crate) struct Visibility(Option<Arc<Caller>>);

impl Visibility {
    pub(crate) fn of(caller: &Caller) -> Self {
        Self(Some(Arc::new(caller.clone())))
    }

    pub(crate) fn includes(&self, queue: &TubeName) -> bool {
        let permission = Permission::Queue(Access::Read, queue.as_str());
        self.0.as_ref().is_none_or(|caller| caller.may(permission))
    }

    /// Removes what has happened to a dead letter since it moved to a queue that is not visible.
    /// Filters must see the result too, or a search for an error would reveal that error.
    pub(crate) fn redact<'a>(&self, view: &'a MessageView) -> Cow<'a, MessageView> {
        let source = match &view.dead_letter {
            Some(source) if !self.includes(&view.queue) => source,
            _ => return Cow::Borrowed(view),
        };
        // A message stores only its latest error, which any later delivery may have replaced.
        let error = if view.attempt == source.attempt {
            view.error.clone()
        } else {
            String::new()
        };
        // No `..`: a new field must not compile until it is either kept or removed here.
        Cow::Owned(MessageView {
            job: view.job,
            queue: view.queue.clone(),
            created: view.created,
            priority: view.priority,
            key: view.key.clone(),
            labels: view.labels.clone(),
            dead_letter: Some(source.clone()),
            body_bytes: view.body_bytes,
            trailer_bytes: view.trailer_bytes,
            attempt: source.attempt,
            error,
            phase: Phase::Dead,
            failures: 0,
            timeout: Seconds(0),
            until: None,
            holder: None,
            worker: None,
            reserved_at: None,
            first_delivered: None,
        })
    }
}
