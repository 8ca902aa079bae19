//! The console's static files, which are embedded in the binary.

use crate::response::ConsoleResponse;

/// An embedded file and its content type.
struct File {
    name: &'static str,
    content_type: &'static str,
    content: &'static [u8],
}

macro_rules! files {
    ($($name:literal: $content_type:literal,)+) => {
        const FILES: &[File] = &[$(
            File { name: $name, content_type: $content_type, content: include_bytes!(concat!("../web/", $name)) },
        )+];
    };
}

files! {
    "index.html": "text/html; charset=utf-8",
    "style.css": "text/css",
    "icon.svg": "image/svg+xml",
    "access.js": "text/javascript",
    "app.js": "text/javascript",
    "browse.js": "text/javascript",
    "bytes.js": "text/javascript",
    "diff.js": "text/javascript",
    "format.js": "text/javascript",
    "forms.js": "text/javascript",
    "groups.js": "text/javascript",
    "links.js": "text/javascript",
    "login.js": "text/javascript",
    "members.js": "text/javascript",
    "pages.js": "text/javascript",
    "parts.js": "text/javascript",
    "plot.js": "text/javascript",
    "register.js": "text/javascript",
    "remote.js": "text/javascript",
    "replay.js": "text/javascript",
    "schemas.js": "text/javascript",
    "tables.js": "text/javascript",
    "text.js": "text/javascript",
    "write.js": "text/javascript",
    "vendor/lit-html.js": "text/javascript",
}

/// Serves the file at a path. `/` is `index.html`.
pub(crate) fn handle(path: &str) -> ConsoleResponse {
    let name = match path.trim_start_matches('/') {
        "" => "index.html",
        name => name,
    };
    match FILES.iter().find(|file| file.name == name) {
        Some(file) => ConsoleResponse::of(200, file.content_type, content(file)),
        None => ConsoleResponse::not_found(),
    }
}

#[cfg(not(debug_assertions))]
fn content(file: &File) -> &'static [u8] {
    file.content
}

/// Debug builds read the file from disk, so that a reload shows edits.
#[cfg(debug_assertions)]
#[expect(clippy::disallowed_methods, reason = "debug builds read the source tree")]
fn content(file: &File) -> bytes::Bytes {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("web").join(file.name);
    std::fs::read(path).map_or_else(|_| bytes::Bytes::from_static(file.content), bytes::Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_templates_pass_through_the_escaping_of_control_characters() {
        let imports_library =
            |file: &&File| String::from_utf8_lossy(file.content).contains("vendor/lit-html.js");
        let importing: Vec<_> = FILES.iter().filter(imports_library).map(|file| file.name).collect();
        assert_eq!(importing, ["text.js"]);
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test lists the source tree")]
    fn every_web_file_is_served_within_the_size_budget() {
        let web = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        let mut count = 0;
        for folder in [web.clone(), web.join("vendor")] {
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(&web).unwrap().to_str().unwrap().to_owned();
                if path.is_file() && !name.ends_with("LICENSE") {
                    assert_eq!(handle(&format!("/{name}")).status, 200, "{name} is missing in FILES");
                    count += 1;
                }
            }
        }
        assert_eq!(count, FILES.len());
        let size: usize = FILES.iter().map(|file| file.content.len()).sum();
        assert!(size < 180_000, "the web files total {size} bytes");
        assert_eq!(handle("/../Cargo.toml").status, 404);
    }
}
