//! The dashboard: files for a browser, whose page knows and does everything through the API.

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

/// Scripts and styles come from this very address, and no other page may frame this one.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
     connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

macro_rules! files {
    ($($name:literal)+) => {
        const FILES: &[(&str, &[u8])] =
            &[$(($name, include_bytes!(concat!("../dashboard/", $name)))),+];
    };
}

files! {
    "index.html" "style.css" "icon.svg"
    "api.js" "app.js" "cron.js" "json.js" "live.js" "parts.js" "route.js" "some.js" "text.js" "ui.js"
    "pages/body.js" "pages/busy.js" "pages/causes.js" "pages/change.js" "pages/cluster.js" "pages/consumer.js"
    "pages/history.js" "pages/keys.js" "pages/message.js" "pages/messages.js" "pages/new_queue.js"
    "pages/percentiles.js" "pages/queue.js" "pages/queues.js" "pages/resend.js" "pages/scan.js" "pages/schedule.js"
    "pages/schedules.js" "pages/search.js" "pages/send.js" "pages/settings.js" "pages/status.js" "pages/timeline.js"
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
        let answer = move |headers: HeaderMap| async move {
            let content = match cfg!(debug_assertions) {
                true => on_disk(name).map_or(Cow::Borrowed(*content), Cow::Owned),
                false => Cow::Borrowed(*content),
            };
            file(name, content, &headers)
        };
        router.route(&path, get(answer))
    })
}

/// The file as it is by now: whoever changes it needs no compiler to see it.
fn on_disk(name: &str) -> Option<Vec<u8>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("dashboard");
    fs::read(folder.join(name)).ok()
}

fn file(name: &str, content: Cow<'static, [u8]>, asked: &HeaderMap) -> Response {
    let mut hash = DefaultHasher::new();
    content.hash(&mut hash);
    let tag = format!("\"{:x}\"", hash.finish());
    let kind = match name.rsplit_once('.') {
        Some((_, "html")) => "text/html; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        // Another version of the program has other files.
        (header::CACHE_CONTROL, "no-cache"),
        (header::ETAG, &tag),
    ];
    let known = asked.get(header::IF_NONE_MATCH);
    match known.is_some_and(|known| known == tag.as_str()) {
        true => (StatusCode::NOT_MODIFIED, headers).into_response(),
        false => (headers, content).into_response(),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn beneath(folder: &Path, name: &str, found: &mut BTreeSet<String>) {
        for entry in fs::read_dir(folder.join(name)).expect("a folder") {
            let entry = entry.expect("an entry");
            let its = entry.file_name().into_string().expect("a name");
            let path = format!("{name}{its}");
            match entry.file_type().expect("a type").is_dir() {
                true => beneath(folder, &format!("{path}/"), found),
                false => _ = found.insert(path),
            }
        }
    }

    fn content(name: &str) -> &'static [u8] {
        let found = FILES.iter().find(|(its, _)| *its == name);
        found.expect("it is served").1
    }

    #[test]
    fn every_file_is_served_and_a_first_look_needs_few_bytes() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("dashboard");
        let mut found = BTreeSet::new();
        beneath(&folder, "", &mut found);
        // Types are for those who change the files.
        found.retain(|name| !name.ends_with(".d.ts") && name != "types.js");
        let served = FILES.iter().map(|(name, _)| (*name).to_owned());
        assert_eq!(served.collect::<BTreeSet<_>>(), found);
        // What the first page imports, and what that does.
        let mut first = BTreeSet::from(["index.html", "style.css", "icon.svg", "vendor/uplot.css"]);
        let mut open = vec!["app.js"];
        while let Some(name) = open.pop() {
            if !first.insert(name) {
                continue;
            }
            let script = String::from_utf8_lossy(content(name));
            let imports = script.split("from").skip(1).filter_map(|rest| {
                let path = rest.trim_start().trim_start_matches(['\'', '"']);
                path.split(['\'', '"']).next()?.rsplit_once("./")
            });
            let files = imports.filter_map(|(_, its)| {
                let named = FILES.iter().map(|(file, _)| *file);
                let mut found =
                    named.filter(|file| file.rsplit('/').next() == its.rsplit('/').next());
                found.next()
            });
            open.extend(files);
        }
        let bytes =
            |names: &BTreeSet<&str>| names.iter().map(|name| content(name).len()).sum::<usize>();
        // A browser that is told of them asks for all at once.
        let page = String::from_utf8_lossy(content("index.html"));
        let named = |name: &&str| page.contains(&format!("\"dashboard/{name}\""));
        let missing: Vec<_> = first.iter().filter(|name| !named(name)).collect();
        assert_eq!(missing, [&"index.html"]);
        assert!(bytes(&first) < 90_000, "{} bytes: {first:?}", bytes(&first));
        // Charts come when a page has one.
        let all = FILES.iter().map(|(name, _)| *name);
        let all = all.filter(|name| !["vendor/uplot.js", "vendor/LICENSES"].contains(name));
        assert!(bytes(&all.collect()) < 220_000);
    }

    #[test]
    fn a_browser_that_has_a_file_does_not_get_it_again() {
        let mut headers = HeaderMap::new();
        let first = file("app.js", Cow::Borrowed(b"x"), &headers);
        assert_eq!(first.status(), StatusCode::OK);
        headers.insert(header::IF_NONE_MATCH, first.headers()[header::ETAG].clone());
        let ask = |content| file("app.js", Cow::Borrowed(content), &headers).status();
        assert_eq!(ask(b"x"), StatusCode::NOT_MODIFIED);
        assert_eq!(ask(b"y"), StatusCode::OK, "it has changed");
    }
}
