//! Small named values that nobody looks into here. A writer names the version that he knows, so of two
//! who change one at the same time one is told that he came second.

use std::collections::BTreeMap;

use bytes::Bytes;
use trellis_types::limits;

use super::{
    super::Machine,
    memory::{Purpose, document_bytes, stored_document_bytes},
};
use crate::{
    Key, Outcome,
    managed::{Document, DocumentId, DocumentKind, Refusal, ReplaceDocument, Sent, Told},
};

/// All documents, by their numbers and by their names.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct Documents {
    by_id: BTreeMap<DocumentId, Document>,
    by_name: BTreeMap<(DocumentKind, String), DocumentId>,
}

impl Documents {
    pub(in super::super) fn get(&self, id: DocumentId) -> Option<&Document> {
        self.by_id.get(&id)
    }

    pub(in super::super) fn iter(&self) -> impl Iterator<Item = (DocumentId, &Document)> {
        self.by_id.iter().map(|(id, document)| (*id, document))
    }

    pub(super) fn find(&self, kind: DocumentKind, name: &str) -> Option<DocumentId> {
        self.by_name.get(&(kind, name.to_owned())).copied()
    }

    /// False if there is one of this number or name.
    pub(super) fn insert(&mut self, id: DocumentId, document: Document) -> bool {
        let name = (document.kind, document.name.clone());
        self.by_name.insert(name, id).is_none() && self.by_id.insert(id, document).is_none()
    }

    fn remove(&mut self, id: DocumentId) {
        if let Some(document) = self.by_id.remove(&id) {
            self.by_name.remove(&(document.kind, document.name));
        }
    }

    fn len(&self) -> usize {
        self.by_id.len()
    }
}

impl Machine {
    /// Why another document of this size would be refused now, if it would.
    pub fn new_document_refusal(&self, name: &str, value_bytes: usize) -> Option<Refusal> {
        self.document_refusal(document_bytes(name, value_bytes), Purpose::Growth)
    }

    fn document_refusal(&self, bytes: u64, purpose: Purpose) -> Option<Refusal> {
        if self.documents.len() >= limits::DOCUMENTS_MAX {
            return Some(Refusal::TooMany);
        }
        (!self.has_memory(1, bytes, purpose)).then_some(Refusal::MemoryFull)
    }

    pub(in super::super) fn replace_document(
        &mut self,
        replace: &ReplaceDocument,
        out: &mut Outcome,
    ) -> Told {
        let known = self.documents.find(replace.kind, &replace.name);
        let version = known
            .and_then(|id| self.documents.get(id))
            .map_or(0, |document| document.version);
        if version != replace.version {
            return Told::Refused(Refusal::Conflict(version));
        }
        let is_new = known.is_none() && replace.value.is_some();
        let before = known.and_then(|id| self.documents.get(id));
        let before = before.map_or(0, stored_document_bytes);
        let value = replace.value.as_ref();
        let after = value.map_or(0, |value| document_bytes(&replace.name, value.len()));
        // Adf cannot pull over HTTP without a document, and a new worker may need a token.
        let (charged, purpose) = match replace.kind {
            DocumentKind::Pull => (0, Purpose::Delivery),
            DocumentKind::Token => (after, Purpose::Delivery),
            _ => (after, Purpose::Growth),
        };
        if is_new && let Some(refusal) = self.document_refusal(charged, purpose) {
            return Told::Refused(refusal);
        }
        if !is_new && !self.may_grow(before, charged) {
            return Told::Refused(Refusal::MemoryFull);
        }
        let sent = match &replace.send {
            None => None,
            Some(send) => match self.send(send, out) {
                Told::Sent(sent) => sent.into_iter().next(),
                Told::Refused(refusal) => return Told::Refused(refusal),
                _ => None,
            },
        };
        if let Some(Sent::Refused(refusal)) = sent {
            return Told::Refused(refusal);
        }
        self.resize(before, after);
        let Some(value) = &replace.value else {
            if let Some(id) = known {
                self.touch(Key::Document(id));
                self.documents.remove(id);
                self.counts.extras = self.counts.extras.saturating_sub(1);
            }
            return Told::Replaced { version: 0, sent };
        };
        let version = self.take_sequence();
        let id = known.unwrap_or(DocumentId(version));
        self.touch(Key::Document(id));
        self.documents.remove(id);
        self.documents.insert(
            id,
            Document {
                kind: replace.kind,
                name: replace.name.clone(),
                version,
                // A slice would keep the whole log entry in memory.
                value: Bytes::copy_from_slice(value),
            },
        );
        if is_new {
            self.counts.extras = self.counts.extras.saturating_add(1);
        }
        Told::Replaced { version, sent }
    }
}
