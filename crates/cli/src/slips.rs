//! Notices for input that is valid but probably a mistake. The command still does what it was told.

use crate::{client::Client, output::notice};

/// The most pages of the list of queues that are searched for a similar name.
pub(crate) const NAME_PAGES_MAX: usize = 10;

/// Points out each name that is about to be created and resembles an existing one. It ignores
/// the existing names that the command also uses, for which `is_also_used` is true.
pub(crate) fn check_new_names(
    client: &Client,
    new_names: &[&str],
    is_also_used: impl Fn(&str) -> bool,
) {
    if new_names.is_empty() {
        return;
    }
    let (existing, _) = client.names_for_hints(NAME_PAGES_MAX);
    for name in new_names {
        check_name(name, &existing, &is_also_used);
    }
}

/// As [`check_new_names`], for a tube that a put may create. Scripts put many jobs, so this reads
/// one page of names, and says nothing in a cluster that has more.
pub(crate) fn check_tube_name(client: &Client, name: &str) {
    // The list waits for every shard, while this lookup needs only the tube's own.
    let is_new = matches!(client.queue(name), Ok(None));
    if !is_new {
        return;
    }
    let (existing, is_complete) = client.names_for_hints(1);
    if is_complete {
        check_name(name, &existing, |_| false);
    }
}

fn check_name(name: &str, existing: &[String], is_also_used: impl Fn(&str) -> bool) {
    let is_new = existing.iter().all(|other| other != name);
    let candidates = existing
        .iter()
        .filter(|other| !is_also_used(other) && !differ_only_in_digits(name, other));
    if is_new && let Some(near) = nearest_name(name, candidates) {
        notice(&format!(
            "{name} is a new name, and {near} already exists; check the spelling"
        ));
    }
}

/// Numbered queues, such as `mail-1` and `mail-2`, are similar on purpose.
fn differ_only_in_digits(first: &str, second: &str) -> bool {
    let without_digits = |name: &str| name.replace(|letter: char| letter.is_ascii_digit(), "");
    without_digits(first) == without_digits(second)
}

/// Returns the name of which `typed` is probably a misspelling.
pub(crate) fn nearest_name<'a>(
    typed: &str,
    names: impl Iterator<Item = &'a String>,
) -> Option<&'a String> {
    // Any two short names are similar, so allow one mistake for every three characters.
    let mistakes_max = (typed.len() / 3).min(2);
    let lowercase = typed.to_lowercase();
    names
        .filter(|name| *name != typed && name.len().abs_diff(typed.len()) <= mistakes_max)
        .map(|name| (strsim::osa_distance(&lowercase, &name.to_lowercase()), name))
        .filter(|(mistakes, _)| *mistakes <= mistakes_max)
        .min()
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbered_names_are_not_misspellings() {
        assert!(differ_only_in_digits("mail-1", "mail-12"));
        assert!(differ_only_in_digits("mail", "mail2"));
        assert!(!differ_only_in_digits("mail-1", "mial-1"));
    }
}
