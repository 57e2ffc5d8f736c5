//! The hash by which nodes compare their access files. Nodes of different releases compare it too,
//! so its definition must not change.

use std::collections::BTreeMap;

use trellis_tls::sha256;

/// The fields of each entry, by the kind of entry.
type Sections = BTreeMap<String, Vec<BTreeMap<String, toml::Value>>>;

/// Returns 12 hexadecimal digits that do not depend on comments, layout, or the order of fields and
/// tokens. The order of clients counts, because the first match applies.
pub(super) fn hash_entries(file: &[u8]) -> String {
    let normalized = normalize(file);
    let bytes = normalized.as_deref().unwrap_or(file);
    hex::encode(&sha256(bytes)[..6])
}

fn normalize(file: &[u8]) -> Option<Vec<u8>> {
    let mut sections: Sections = toml::from_str(std::str::from_utf8(file).ok()?).ok()?;
    sections.retain(|_, entries| !entries.is_empty());
    if let Some(tokens) = sections.get_mut("token") {
        tokens.sort_by_cached_key(|token| token.get("id").map(ToString::to_string));
    }
    serde_json::to_vec(&sections).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_depends_only_on_the_entries() {
        let hash = |text: &str| hash_entries(text.as_bytes());
        let file = "[[token]]\nid = 'a'\nuntil = 2030-01-31T00:00:00Z\n[[token]]\nid = 'b'\n";
        let same = "# x\r\n[[token]]\r\nid=\"b\"\r\n[[token]]\nuntil=2030-01-31T00:00:00Z\nid='a'";
        assert_eq!(hash(file), hash(same));
        assert_ne!(hash(file), hash(&file.replace("2030", "2031")));
        assert_ne!(
            hash(&file.replace("token", "client")),
            hash(&same.replace("token", "client"))
        );
    }
}
