//! Limits what a caller sees of messages that have moved from its queue to a dead-letter queue that
//! it has no permission to read.

use std::{borrow::Cow, sync::Arc};

use trellis_api::{permissions::Permission, tokens::Access};
use trellis_queue::managed::{MessageView, Phase};
use trellis_types::{Priority, Seconds, TubeName, limits};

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

    /// If the message has moved to a dead-letter queue that the caller may not read, hides what has
    /// happened to it there. Apply search filters to the redacted view, because a match would
    /// otherwise reveal a hidden error text.
    pub(crate) fn redact<'a>(&self, view: &'a MessageView) -> Cow<'a, MessageView> {
        let source = match &view.dead_letter {
            Some(source) if !self.includes(&view.queue) => source,
            _ => return Cow::Borrowed(view),
        };
        // A message stores only its latest error and priority, which a later delivery may change.
        let (error, priority) = if view.attempt == source.attempt {
            (view.error.clone(), view.priority)
        } else {
            (String::new(), Priority(limits::MESSAGE_PRIORITY_DEFAULT))
        };
        // Every field is listed, so that adding one forces a decision on whether to redact it.
        Cow::Owned(MessageView {
            job: view.job,
            queue: view.queue.clone(),
            created: view.created,
            priority,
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
