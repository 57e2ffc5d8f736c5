//! The table of documents (design 16.6).

use std::{collections::BTreeMap, ops::Bound};

use crate::managed::{Document, DocumentId, DocumentKind};

/// All documents, indexed by ID and by kind and name.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct DocumentTable {
    by_id: BTreeMap<DocumentId, Document>,
    by_name: BTreeMap<(DocumentKind, String), DocumentId>,
}

impl DocumentTable {
    pub(crate) fn get(&self, id: DocumentId) -> Option<&Document> {
        self.by_id.get(&id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (DocumentId, &Document)> {
        self.by_id.iter().map(|(id, document)| (*id, document))
    }

    pub(crate) fn find(&self, kind: DocumentKind, name: &str) -> Option<DocumentId> {
        self.by_name.get(&(kind, name.to_owned())).copied()
    }

    /// Iterates by name over the documents of a kind whose names sort after `name`.
    pub(crate) fn after<'a>(
        &'a self,
        kind: DocumentKind,
        name: &str,
    ) -> impl Iterator<Item = &'a Document> + use<'a> {
        let start = Bound::Excluded((kind, name.to_owned()));
        self.by_name
            .range((start, Bound::Unbounded))
            .take_while(move |((other, _), _)| *other == kind)
            .filter_map(|(_, id)| self.by_id.get(id))
    }

    /// Returns false if the ID, or the name within its kind, was already in use.
    pub(crate) fn insert(&mut self, id: DocumentId, document: Document) -> bool {
        let name = (document.kind, document.name.clone());
        self.by_name.insert(name, id).is_none() && self.by_id.insert(id, document).is_none()
    }

    pub(crate) fn remove(&mut self, id: DocumentId) {
        if let Some(document) = self.by_id.remove(&id) {
            self.by_name.remove(&(document.kind, document.name));
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }
}
