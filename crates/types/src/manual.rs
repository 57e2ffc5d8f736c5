//! Builds the links to the manual that appear in error messages and other output.

/// The address of the manual's site, if `MANUAL_URL` was set during the build.
pub const MANUAL_URL: Option<&str> = match option_env!("MANUAL_URL") {
    Some(url) if !url.is_empty() => Some(url),
    _ => None,
};

/// Returns the URL of a page on the manual's site, or `path` if the site is unknown. `path` is
/// relative to the repository's root, and may end with a heading's anchor. `cargo xtask tidy`
/// checks that the page and the heading exist.
pub fn manual_link(path: &str) -> String {
    link(MANUAL_URL, path)
}

fn link(site: Option<&str>, path: &str) -> String {
    let (Some(site), Some(page)) = (site, path.strip_prefix("docs/")) else {
        return path.to_owned();
    };
    let page = page.replace("README.md", "index.md");
    let page = page.replace(".md", ".html");
    format!("{}/{page}", site.trim_end_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_becomes_an_address_only_if_the_site_is_known() {
        for (path, page) in [
            ("docs/errors/api.md#conflict", "errors/api.html#conflict"),
            ("docs/README.md", "index.html"),
        ] {
            assert_eq!(link(None, path), path);
            for site in ["https://a.example/q", "https://a.example/q/"] {
                let expected = format!("https://a.example/q/{page}");
                assert_eq!(link(Some(site), path), expected);
            }
        }
    }
}
