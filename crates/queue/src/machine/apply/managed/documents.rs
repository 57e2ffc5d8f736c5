//! Documents: small named values, such as tokens and schedules, that are opaque to the state
//! machine (design 16.6).
//!
//! A write is a compare-and-swap on the document's version, so of two concurrent writers only one
//! succeeds. A write can also send a message in the same step. This lets a schedule record a run
//! and send its message exactly once.

use bytes::Bytes;
use trellis_types::limits;

use super::memory::MemoryPurpose;
use crate::{
    Key, Outcome,
    machine::{
        Machine,
        state::{
            reduce,
            sizes::{document_bytes, stored_document_bytes},
        },
    },
    managed::{
        Document, DocumentId, DocumentKind, ManagedReply, QueueError, ReplaceDocument, SendOutcome,
    },
};

impl Machine {
    /// Returns the error with which the creation of a document of this size would fail now, if any.
    /// Assumes a kind that may not use the memory headroom.
    pub fn new_document_error(&self, name: &str, value_bytes: usize) -> Option<QueueError> {
        self.document_error(document_bytes(name, value_bytes), MemoryPurpose::Growth)
    }

    fn document_error(&self, bytes: u64, purpose: MemoryPurpose) -> Option<QueueError> {
        if self.documents.len() >= limits::DOCUMENTS_MAX {
            return Some(QueueError::TooMany);
        }
        (!self.has_memory(1, bytes, purpose)).then_some(QueueError::MemoryFull)
    }

    pub(crate) fn replace_document(
        &mut self,
        command: &ReplaceDocument,
        out: &mut Outcome,
    ) -> ManagedReply {
        let existing = self.documents.find(command.kind, &command.name);
        let version = existing
            .and_then(|id| self.documents.get(id))
            .map_or(0, |document| document.version);
        if version != command.version {
            return ManagedReply::Refused(QueueError::Conflict(version));
        }
        let is_new = existing.is_none() && command.value.is_some();
        let old_bytes = existing.and_then(|id| self.documents.get(id));
        let old_bytes = old_bytes.map_or(0, stored_document_bytes);
        let value = command.value.as_ref();
        let new_bytes = value.map_or(0, |value| document_bytes(&command.name, value.len()));
        // Workers must be able to drain a full cluster. An Adf pull over HTTP needs a document, and
        // a new worker may need a token.
        let (charged, purpose) = match command.kind {
            DocumentKind::Pull => (0, MemoryPurpose::Delivery),
            DocumentKind::Token => (new_bytes, MemoryPurpose::Delivery),
            _ => (new_bytes, MemoryPurpose::Growth),
        };
        if is_new && let Some(error) = self.document_error(charged, purpose) {
            return ManagedReply::Refused(error);
        }
        if !is_new && !self.may_grow(old_bytes, charged) {
            return ManagedReply::Refused(QueueError::MemoryFull);
        }
        let sent = match &command.send {
            None => None,
            Some(send) => match self.send(send, out) {
                ManagedReply::Sent(sent) => sent.into_iter().next(),
                ManagedReply::Refused(error) => return ManagedReply::Refused(error),
                _ => None,
            },
        };
        if let Some(SendOutcome::Refused(error)) = sent {
            return ManagedReply::Refused(error);
        }
        self.account_memory(old_bytes, new_bytes);
        let Some(value) = &command.value else {
            if let Some(id) = existing {
                self.mark_dirty(Key::Document(id));
                self.documents.remove(id);
                reduce(&mut self.counts.extra_job_equivalents, 1);
            }
            return ManagedReply::DocumentReplaced { version: 0, sent };
        };
        let version = self.allocate_sequence();
        let id = existing.unwrap_or(DocumentId(version));
        self.mark_dirty(Key::Document(id));
        self.documents.remove(id);
        self.documents.insert(
            id,
            Document {
                kind: command.kind,
                name: command.name.clone(),
                version,
                // Copy the value, because a slice would keep the whole log entry in memory.
                value: Bytes::copy_from_slice(value),
            },
        );
        if is_new {
            self.counts.extra_job_equivalents = self.counts.extra_job_equivalents.saturating_add(1);
        }
        ManagedReply::DocumentReplaced { version, sent }
    }
}
