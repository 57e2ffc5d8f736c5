//! Whether the members speak TLS with one another, and what is left to do until they all have to.

use trellis_tls::Mode;

use crate::membership::SharedState;

/// Why this node speaks without TLS to some member that knows it; `None` if it does not.
pub(super) fn trouble(state: &SharedState) -> Option<String> {
    let troubles = state.peers.security().troubles;
    // One who has left, or moved, troubles nobody.
    state.membership().members.values().find_map(|member| {
        let why = troubles.get(&member.address)?;
        Some(format!("no TLS connection to {}: {why}", member.name))
    })
}

/// What an operator who wants TLS between all nodes has to know; `None` without TLS, and when that is done.
pub(super) fn next(state: &SharedState) -> Option<String> {
    let mode = state.peers.security().mode;
    if mode == Mode::Off {
        return None;
    }
    let members = state.membership().members;
    let told = members.values().map(|member| {
        let seen = state
            .table
            .get(member.id)
            .map(|(seen, _)| seen)
            .unwrap_or_default();
        (member.name.as_str(), seen.peer_tls, seen.tls_trouble)
    });
    next_of(mode, &told.collect::<Vec<_>>())
}

fn next_of(mode: Mode, members: &[(&str, String, String)]) -> Option<String> {
    let named = |wanted: &dyn Fn(&str) -> bool| {
        let names = members
            .iter()
            .filter(|(_, mode, _)| wanted(mode))
            .map(|(name, ..)| *name);
        names.collect::<Vec<_>>().join(", ")
    };
    if let Some((name, _, trouble)) = members.iter().find(|(.., trouble)| !trouble.is_empty()) {
        return Some(format!("{name} has {trouble}"));
    }
    let without = named(&|mode| mode.is_empty() || mode == Mode::Off.word());
    if !without.is_empty() {
        return Some(format!("restart with peer_tls = \"both\": {without}"));
    }
    let both = named(&|word| word == Mode::Both.word());
    match mode {
        _ if both.is_empty() => None,
        _ => Some(format!(
            "all nodes use TLS; to enforce it, restart with peer_tls = \"required\": {both}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn next(members: &[(&'static str, &str, &str)]) -> Option<String> {
        let members = members
            .iter()
            .map(|(name, mode, trouble)| (*name, (*mode).to_owned(), (*trouble).to_owned()));
        next_of(Mode::Both, &members.collect::<Vec<_>>())
    }

    #[test]
    fn required_is_recommended_only_when_all_can() {
        let old = next(&[("a", "both", ""), ("b", "off", ""), ("c", "", "")]);
        assert_eq!(
            old.as_deref(),
            Some("restart with peer_tls = \"both\": b, c")
        );
        let wrong = next(&[
            ("a", "both", "no TLS connection to b: expired"),
            ("b", "both", ""),
        ]);
        assert_eq!(
            wrong.as_deref(),
            Some("a has no TLS connection to b: expired")
        );
        let can = next(&[("a", "both", ""), ("b", "required", ""), ("c", "both", "")]);
        assert!(can.is_some_and(|next| next.ends_with("\"required\": a, c")));
        assert_eq!(next(&[("a", "required", ""), ("b", "required", "")]), None);
    }
}
