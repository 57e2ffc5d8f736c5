//! Serves the dashboard's static files, which are embedded in the binary. The dashboard gets all
//! its data through the HTTP API.

use std::{
    borrow::Cow,
    fs,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    path::Path,
};

use axum::{
    Router,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
    routing::get,
};
use trellis_types::MANUAL_URL;

/// Allows scripts, styles, images and requests only from the same origin, and forbids framing the
/// page.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

macro_rules! files {
    ($($name:literal)+) => {
        const FILES: &[(&str, &[u8])] =
            &[$(($name, include_bytes!(concat!("../dashboard/", $name)))),+];
    };
}

files! {
    "index.html" "style.css" "icon.svg"
    "action.js" "api.js" "app.js" "cron.js" "dialog.js" "errors.js" "focus.js" "json.js" "live.js"
    "nodes.js" "outcomes.js"
    "parts.js" "route.js" "shortcuts.js" "some.js" "text.js" "token.js" "ui.js" "units.js"
    "wording.js"
    "pages/activity.js" "pages/arguments.js" "pages/body.js" "pages/busy.js" "pages/causes.js"
    "pages/change.js" "pages/chart.js" "pages/cluster.js" "pages/consumer.js"
    "pages/delete_queue.js" "pages/failed_jobs.js" "pages/failed_queues.js" "pages/find.js"
    "pages/group.js" "pages/health.js" "pages/history.js" "pages/keys.js" "pages/losses.js"
    "pages/message.js" "pages/messages.js" "pages/names.js" "pages/new_queue.js" "pages/overview.js"
    "pages/outgoing.js" "pages/pause.js"
    "pages/percentiles.js" "pages/queue.js" "pages/queue_table.js" "pages/queues.js"
    "pages/related.js" "pages/resend.js" "pages/resolve.js" "pages/save.js" "pages/scan.js" "pages/schedule.js"
    "pages/schedules.js" "pages/search.js" "pages/send.js" "pages/settings.js"
    "pages/settings_form.js" "pages/status.js" "pages/timeline.js" "pages/triage.js"
    "pages/worker.js" "pages/workers.js"
    "vendor/hooks.js" "vendor/htm.js" "vendor/preact.js" "vendor/signals-core.js" "vendor/signals.js"
    "vendor/uplot.css" "vendor/uplot.js" "vendor/LICENSES"
}

pub(crate) fn routes() -> Router {
    FILES.iter().fold(Router::new(), |router, (name, content)| {
        let path = match *name {
            "index.html" => "/".to_owned(),
            name => format!("/dashboard/{name}"),
        };
        let handler = move |headers: HeaderMap| async move {
            let content = if cfg!(debug_assertions) {
                read_from_source_tree(name).map_or(Cow::Borrowed(*content), Cow::Owned)
            } else {
                Cow::Borrowed(*content)
            };
            let content = match (*name, MANUAL_URL) {
                ("index.html", Some(url)) => {
                    Cow::Owned(with_manual_url(&content, url).into_bytes())
                }
                _ => content,
            };
            file_response(name, content, &headers)
        };
        router.route(&path, get(handler))
    })
}

/// Embeds the manual's URL in the page. Links to the manual then need no API request, so they work
/// without a token or a quorum.
fn with_manual_url(page: &[u8], url: &str) -> String {
    let attribute = format!("data-manual=\"{}/\"", url.trim_end_matches('/'));
    String::from_utf8_lossy(page).replace("data-manual=\"\"", &attribute)
}

/// Reads a file from the source tree. Debug builds prefer it to the embedded copy, so that edits
/// show without recompiling.
fn read_from_source_tree(name: &str) -> Option<Vec<u8>> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("dashboard");
    fs::read(dir.join(name)).ok()
}

fn file_response(name: &str, content: Cow<'static, [u8]>, request_headers: &HeaderMap) -> Response {
    let mut hash = DefaultHasher::new();
    content.hash(&mut hash);
    let etag = format!("\"{:x}\"", hash.finish());
    let content_type = match name.rsplit_once('.') {
        Some((_, "html")) => "text/html; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // The browser must revalidate, because the files change with each release.
        (header::CACHE_CONTROL, "no-cache"),
        (header::ETAG, &etag),
    ];
    let cached_etag = request_headers.get(header::IF_NONE_MATCH);
    if cached_etag.is_some_and(|cached_etag| cached_etag == etag.as_str()) {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else {
        (headers, content).into_response()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn collect_files(dir: &Path, prefix: &str, found: &mut BTreeSet<String>) {
        for entry in fs::read_dir(dir.join(prefix)).expect("a directory") {
            let entry = entry.expect("an entry");
            let file_name = entry.file_name().into_string().expect("a name");
            let path = format!("{prefix}{file_name}");
            if entry.file_type().expect("a type").is_dir() {
                collect_files(dir, &format!("{path}/"), found)
            } else {
                _ = found.insert(path)
            }
        }
    }

    fn content(name: &str) -> &'static [u8] {
        let found = FILES.iter().find(|(file_name, _)| *file_name == name);
        found.expect("it is served").1
    }

    #[test]
    fn every_file_is_served_and_the_first_page_load_is_small() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("dashboard");
        let mut found = BTreeSet::new();
        collect_files(&dir, "", &mut found);
        // The type definitions are only for development and are not served.
        found.retain(|name| !name.ends_with(".d.ts") && name != "types.js");
        let served = FILES.iter().map(|(name, _)| (*name).to_owned());
        assert_eq!(served.collect::<BTreeSet<_>>(), found);
        // Collect the files of the first page load by following the imports of `app.js`.
        let mut first_load =
            BTreeSet::from(["index.html", "style.css", "icon.svg", "vendor/uplot.css"]);
        let mut to_visit = vec!["app.js"];
        while let Some(name) = to_visit.pop() {
            if !first_load.insert(name) {
                continue;
            }
            let script = String::from_utf8_lossy(content(name));
            let imports = script.split("from").skip(1).filter_map(|rest| {
                let path = rest.trim_start().trim_start_matches(['\'', '"']);
                path.split(['\'', '"']).next()?.rsplit_once("./")
            });
            let files = imports.filter_map(|(_, imported)| {
                let named = FILES.iter().map(|(file, _)| *file);
                let mut found =
                    named.filter(|file| file.rsplit('/').next() == imported.rsplit('/').next());
                found.next()
            });
            to_visit.extend(files);
        }
        let bytes =
            |names: &BTreeSet<&str>| names.iter().map(|name| content(name).len()).sum::<usize>();
        // `index.html` must list all of them, so that the browser requests them in parallel.
        let page = String::from_utf8_lossy(content("index.html"));
        let named = |name: &&str| page.contains(&format!("\"dashboard/{name}\""));
        let missing: Vec<_> = first_load.iter().filter(|name| !named(name)).collect();
        assert_eq!(missing, [&"index.html"]);
        assert!(
            bytes(&first_load) < 145_000,
            "{} bytes: {first_load:?}",
            bytes(&first_load)
        );
    }

    #[test]
    fn an_unchanged_file_gets_not_modified() {
        let mut headers = HeaderMap::new();
        let first = file_response("app.js", Cow::Borrowed(b"x"), &headers);
        assert_eq!(first.status(), StatusCode::OK);
        headers.insert(header::IF_NONE_MATCH, first.headers()[header::ETAG].clone());
        let status_for =
            |content| file_response("app.js", Cow::Borrowed(content), &headers).status();
        assert_eq!(status_for(b"x"), StatusCode::NOT_MODIFIED);
        assert_eq!(status_for(b"y"), StatusCode::OK, "the content has changed");
    }

    #[test]
    fn the_page_gets_the_address_of_the_manual() {
        let page = with_manual_url(content("index.html"), "https://a.example/q");
        assert!(page.contains(r#"<body data-manual="https://a.example/q/">"#));
    }
}
