//! Finds the values in error texts by comparing the texts with each other.
//!
//! One text does not show whether `ann` in `user ann has no card` is a value. It is one if enough
//! other texts differ only there, and their *pattern* is then `user <*> has no card`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
};

/// Stands for one word, path or quoted text.
pub(super) const WILDCARD: &str = "<*>";
const DELIMITERS: [char; 14] = [
    ' ', '(', ')', '[', ']', '{', '}', ',', ';', ':', '=', '`', '"', '\'',
];
/// A list shows no more causes than this.
const PATTERNS_MAX: usize = 100;
/// In a text with fewer words, such as `connection refused`, each word is part of the reason.
const WORDS_MIN: usize = 4;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    /// A delimiter, a status code or the class of an exception.
    Fixed,
    Word,
    Quoted,
    Path,
}

impl Kind {
    /// How many different tokens must occur at a position before it counts as a value. Words need
    /// the most, because `cannot read` and `cannot write` are different failures.
    fn variants_min(self) -> usize {
        match self {
            Self::Fixed => usize::MAX,
            Self::Word => 4,
            Self::Quoted => 3,
            Self::Path => 2,
        }
    }
}

/// A cause with its paths, its quoted texts and at most one word left out.
struct Outline<'a> {
    /// The hash of the remaining tokens and their positions.
    hash: u64,
    omitted_word: Option<&'a str>,
    cause: &'a str,
}

/// Whether `cause` equals `pattern`, apart from its wildcards.
pub(super) fn matches(pattern: &str, cause: &str) -> bool {
    let rest = tokens(cause).try_fold(pattern, |rest, (kind, token)| {
        match rest.strip_prefix(WILDCARD) {
            Some(after) if kind != Kind::Fixed => Some(after),
            _ => rest.strip_prefix(token),
        }
    });
    rest == Some("")
}

/// Returns patterns that several `causes` share, the most common first. They may overlap.
pub(super) fn find(causes: &[&str]) -> Vec<String> {
    let mut outlines: Vec<_> = causes.iter().copied().flat_map(outlines_of).collect();
    outlines.sort_unstable_by_key(|outline| (outline.hash, outline.omitted_word));
    let mut patterns = BTreeSet::new();
    for group in outlines.chunk_by(|a, b| a.hash == b.hash) {
        let words = group
            .chunk_by(|a, b| a.omitted_word == b.omitted_word)
            .count();
        let may_have_values = group[0].omitted_word.is_none() || words >= Kind::Word.variants_min();
        if group.len() == 1 || !may_have_values {
            continue;
        }
        for (pattern, count) in count_patterns(group) {
            if count > 1 && pattern.contains(char::is_alphabetic) {
                patterns.insert((Reverse(count), pattern));
            }
            if patterns.len() > PATTERNS_MAX {
                patterns.pop_last();
            }
        }
    }
    patterns.into_iter().map(|(_, pattern)| pattern).collect()
}

/// The hash of an outline is the XOR of its tokens' hashes, so omitting a word takes one step.
fn outlines_of(cause: &str) -> Vec<Outline<'_>> {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut whole = 0;
    let mut words = BTreeMap::<&str, u64>::new();
    for (position, (kind, token)) in tokens(cause).enumerate() {
        let hash = hasher.hash_one((position, token));
        if matches!(kind, Kind::Fixed | Kind::Word) {
            whole ^= hash;
        }
        // The first word usually names the exception.
        if kind == Kind::Word && position > 0 {
            *words.entry(token).or_default() ^= hash;
        }
    }
    let mut outlines = vec![Outline {
        hash: whole,
        omitted_word: None,
        cause,
    }];
    if cause.split(' ').count() >= WORDS_MIN {
        outlines.extend(words.into_iter().map(|(word, hash)| Outline {
            hash: whole ^ hash,
            omitted_word: Some(word),
            cause,
        }));
    }
    outlines
}

/// Replaces the values in causes that have the same outline, and counts the equal results.
fn count_patterns(group: &[Outline<'_>]) -> BTreeMap<String, usize> {
    let mut variants = BTreeMap::<usize, BTreeSet<&str>>::new();
    for outline in group {
        for (position, (_, token)) in tokens(outline.cause).enumerate() {
            variants.entry(position).or_default().insert(token);
        }
    }
    let mut counts = BTreeMap::<String, usize>::new();
    for outline in group {
        let mut pattern = String::new();
        for ((kind, token), seen) in tokens(outline.cause).zip(variants.values()) {
            let is_value = seen.len() >= kind.variants_min();
            pattern.push_str(if is_value { WILDCARD } else { token });
        }
        *counts.entry(pattern).or_default() += 1;
    }
    counts
}

/// Splits a cause into tokens, without omitting any character.
fn tokens(cause: &str) -> impl Iterator<Item = (Kind, &str)> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let (before, rest) = cause.split_at(start);
        let (kind, length) = next_token(before, rest)?;
        start += length;
        let token = &rest[..length];
        // The only digits that a cause still has are those of status codes.
        let is_fixed = token.contains(|character: char| character.is_ascii_digit())
            || token.ends_with("Exception")
            || token.ends_with("Error");
        Some((if is_fixed { Kind::Fixed } else { kind }, token))
    })
}

/// Returns the kind and the length of the token at the start of `rest`.
fn next_token(before: &str, rest: &str) -> Option<(Kind, usize)> {
    let first = rest.chars().next()?;
    // An apostrophe within a word, as in `can't`, neither opens nor closes a quotation.
    if matches!(first, '"' | '\'') && !before.ends_with(char::is_alphanumeric) {
        let mut ends = rest
            .match_indices(first)
            .skip(1)
            .map(|(index, _)| index + 1);
        if let Some(end) = ends.find(|end| !rest[*end..].starts_with(char::is_alphanumeric)) {
            return Some((Kind::Quoted, end));
        }
    }
    let word = rest.split(DELIMITERS).next()?;
    Some(match word.strip_prefix("//") {
        _ if word.is_empty() => (Kind::Fixed, 1),
        // The host of a URL is not part of its path, because it tells which service has failed.
        Some(url) => (Kind::Word, "//".len() + url.find('/').unwrap_or(url.len())),
        None if word.contains('/') => (Kind::Path, word.len()),
        None => (Kind::Word, word.len()),
    })
}
