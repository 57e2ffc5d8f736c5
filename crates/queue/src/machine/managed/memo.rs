//! Memos: what requests stood for, so that a repeated one has no second effect.

use std::collections::{BTreeMap, BTreeSet};

use trellis_types::Timestamp;

use super::{super::Machine, memory::memo_bytes};
use crate::{
    Key, TubeId,
    managed::{Memo, Request},
};

/// Expired memos are removed at multiples of this many milliseconds, so that they cause few log entries.
const SWEEP_INTERVAL_MS: u64 = 5_000;

/// All memos, by what they are asked for and by their end.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in super::super) struct Memos {
    pub(super) by_hash: BTreeMap<[u64; 2], Memo>,
    by_end: BTreeSet<(Timestamp, [u64; 2])>,
}

impl Memos {
    pub(super) fn insert(&mut self, hash: [u64; 2], memo: Memo) -> Option<Memo> {
        let until = memo.until;
        let before = self.by_hash.insert(hash, memo);
        if let Some(before) = &before {
            self.by_end.remove(&(before.until, hash));
        }
        self.by_end.insert((until, hash));
        before
    }

    fn remove(&mut self, hash: [u64; 2]) -> Option<Memo> {
        let memo = self.by_hash.remove(&hash)?;
        self.by_end.remove(&(memo.until, hash));
        Some(memo)
    }

    pub(in super::super) fn get(&self, hash: [u64; 2]) -> Option<&Memo> {
        self.by_hash.get(&hash)
    }

    pub(in super::super) fn iter(&self) -> impl Iterator<Item = (&[u64; 2], &Memo)> {
        self.by_hash.iter()
    }
}

impl Machine {
    /// What this queue remembers under that name, if it has not ended.
    pub(super) fn memo(&self, hash: [u64; 2]) -> Option<&Memo> {
        let memo = self.memos.get(hash)?;
        (memo.until > self.meta.now).then_some(memo)
    }

    pub(super) fn remember(&mut self, hash: [u64; 2], memo: Memo) {
        self.touch(Key::Memo(hash));
        let weight = weight_of(&memo);
        self.resize(0, memo_bytes(&memo));
        if let Some(before) = self.memos.insert(hash, memo) {
            self.resize(memo_bytes(&before), 0);
            self.counts.extras = self.counts.extras.saturating_sub(weight_of(&before));
        }
        self.counts.extras = self.counts.extras.saturating_add(weight);
    }

    pub(in super::super) fn forget(&mut self, hash: [u64; 2]) {
        if self.memos.get(hash).is_none() {
            return;
        }
        self.touch(Key::Memo(hash));
        if let Some(memo) = self.memos.remove(hash) {
            self.resize(memo_bytes(&memo), 0);
            self.counts.extras = self.counts.extras.saturating_sub(weight_of(&memo));
        }
    }

    /// When the oldest memo is removed, unless a command removes it first. Below level 4 only commands do.
    pub(in super::super) fn next_memo_sweep(&self) -> Option<Timestamp> {
        let (until, _) = self.memos.by_end.first().filter(|_| self.at_level_4())?;
        // A memo without an end overflows.
        let at = until.0.checked_next_multiple_of(SWEEP_INTERVAL_MS);
        at.map(Timestamp)
    }

    /// Forgets memos that have ended, the oldest of the whole cluster first. Called with twice as many as
    /// a command can make, so that they never pile up.
    pub(in super::super) fn forget_ended(&mut self, most: usize) {
        for _ in 0..most {
            match self.memos.by_end.first() {
                Some((until, hash)) if *until <= self.meta.now => {
                    let hash = *hash;
                    self.forget(hash);
                }
                _ => return,
            }
        }
    }

    /// The name under which a request is remembered, with its fingerprint. Keys belong to their caller from level 3, but
    /// one that was recorded earlier still matches until it expires.
    pub(super) fn request_name(&self, tube: TubeId, request: Request) -> ([u64; 2], u64) {
        let shared = self.memo_name(tube, request.hash);
        let scoped = request
            .scoped
            .filter(|_| self.at_level_3() && self.memo(shared).is_none());
        let name = scoped.map_or(shared, |hash| self.memo_name(tube, hash));
        (name, request.fingerprint)
    }

    /// The name of a memo of this queue: a queue that was made again remembers nothing.
    pub(super) fn memo_name(&self, tube: TubeId, hash: [u64; 2]) -> [u64; 2] {
        let salt = self
            .managed(tube)
            .map_or(0, |managed| managed.queue.salt ^ tube.0.rotate_left(32));
        let [first, second] = hash;
        [first ^ salt, second ^ salt.rotate_left(17)]
    }
}

/// What a memo weighs, in ready jobs.
pub(super) fn weight_of(memo: &Memo) -> u64 {
    let messages = u64::try_from(memo.messages.len()).unwrap_or(u64::MAX);
    1_u64.saturating_add(messages / 8)
}
