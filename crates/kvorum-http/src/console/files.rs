//! The files of `console/` that are embedded in the program.
//!
//! They are read through the link `console` in this crate, so that `cargo package` packs them.

macro_rules! files {
    ($($path:literal,)*) => {
        &[$(($path, include_bytes!(concat!("../../console/", $path)).as_slice()),)*]
    };
}

/// The embedded files, as (path relative to the console, content).
pub(super) const FILES: &[(&str, &[u8])] = files![
    "api/beginnings.js",
    "api/cluster.js",
    "api/delete.js",
    "api/findings.js",
    "api/gateway.js",
    "api/history.js",
    "api/keys.js",
    "api/locks.js",
    "api/member.js",
    "api/messages.js",
    "api/poll.js",
    "api/rights.js",
    "api/session.js",
    "api/state.js",
    "api/timeline.js",
    "api/transfer.js",
    "app.js",
    "icon.svg",
    "index.html",
    "lib/bytes.js",
    "lib/format.js",
    "lib/json.js",
    "lib/kubernetes-fields.js",
    "lib/kubernetes.js",
    "lib/protobuf.js",
    "lib/route.js",
    "lib/secrets.js",
    "lib/storage.js",
    "lib/treemap.js",
    "lib/value.js",
    "style.css",
    "style/cluster.css",
    "style/frame.css",
    "style/keys.css",
    "style/parts.css",
    "style/phone.css",
    "ui/chart.js",
    "ui/code.js",
    "ui/dialog.js",
    "ui/difference.js",
    "ui/guards.js",
    "ui/html.js",
    "ui/icons.js",
    "ui/load.js",
    "ui/parts.js",
    "ui/preview.js",
    "ui/save.js",
    "vendor/LICENSE-diff",
    "vendor/LICENSE-htm",
    "vendor/LICENSE-js-yaml",
    "vendor/LICENSE-preact",
    "vendor/diff/diff/array.mjs",
    "vendor/diff/diff/base.js",
    "vendor/diff/util/yield.js",
    "vendor/htm.mjs",
    "vendor/js-yaml.mjs",
    "vendor/preact.mjs",
    "views/access.js",
    "views/demo.js",
    "views/keys.js",
    "views/keys/changes.js",
    "views/keys/delete.js",
    "views/keys/editor.js",
    "views/keys/folder.js",
    "views/keys/history.js",
    "views/keys/key.js",
    "views/keys/leases.js",
    "views/keys/lock.js",
    "views/keys/map.js",
    "views/keys/outside.js",
    "views/keys/restore.js",
    "views/keys/search.js",
    "views/keys/title.js",
    "views/keys/transfer.js",
    "views/keys/tree.js",
    "views/keys/undo.js",
    "views/login.js",
    "views/overview.js",
    "views/overview/charts.js",
    "views/overview/events.js",
    "views/overview/findings.js",
    "views/overview/members.js",
    "views/overview/sites.js",
    "views/overview/top.js",
    "views/raft.js",
    "views/raft/elections.js",
    "views/raft/logs.js",
    "views/raft/member.js",
    "views/settings.js",
];

/// The content type of a file, by its extension. Licences and other files are plain text.
pub(super) fn content_type(path: &str) -> &'static str {
    match path.rsplit_once('.').map(|(_, extension)| extension) {
        Some("html") => "text/html; charset=utf-8",
        Some("js" | "mjs") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("json") => "application/json",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        _ => "text/plain; charset=utf-8",
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// The files for browsers in a folder of `console/`, at all depths. `folder` is empty or ends with a slash.
    fn served_below(folder: &str) -> Vec<String> {
        let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../../console");
        let mut found = Vec::new();
        for entry in std::fs::read_dir(format!("{root}/{folder}")).unwrap() {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            // Type declarations are for tools/lint/run.
            if name == "test" || name == "README.md" || name.ends_with(".d.mts") || name.starts_with('.') {
                continue;
            }
            match entry.file_type().unwrap().is_dir() {
                true => found.extend(served_below(&format!("{folder}{name}/"))),
                false => found.push(format!("{folder}{name}")),
            }
        }
        found
    }

    /// Without this test, a missing file would only be noticed in a browser.
    #[test]
    fn every_file_of_the_console_is_embedded() {
        let mut found = served_below("");
        found.sort();
        let mut embedded: Vec<&str> = FILES.iter().map(|(path, _)| *path).collect();
        embedded.sort_unstable();
        assert_eq!(embedded, found);
    }

    /// Browsers refuse a script or a style sheet that is served as plain text.
    #[test]
    fn only_licences_and_notes_are_plain_text() {
        for (path, _) in FILES {
            let is_text = path.contains("LICENSE") || path.ends_with(".txt") || path.ends_with(".md");
            assert_eq!(content_type(path).starts_with("text/plain"), is_text, "{path}");
        }
    }
}
