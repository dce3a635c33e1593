//! The files of `console/` that are embedded in the program.

macro_rules! files {
    ($($path:literal,)*) => {
        &[$(($path, include_bytes!(concat!("../../../../console/", $path)).as_slice()),)*]
    };
}

/// The embedded files, as (path relative to the console, content).
pub(super) const FILES: &[(&str, &[u8])] = files![
    "app.js",
    "icon.svg",
    "index.html",
    "member.js",
    "style.css",
    "vendor/LICENSE-htm",
    "vendor/LICENSE-preact",
    "vendor/htm.mjs",
    "vendor/preact.mjs",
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
