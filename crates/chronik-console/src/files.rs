//! The files of the pages. They are part of the binary.

use crate::answer::Answer;

/// A file, and what a browser takes it for.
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
    "app.js": "text/javascript",
    "browse.js": "text/javascript",
    "format.js": "text/javascript",
    "forms.js": "text/javascript",
    "login.js": "text/javascript",
    "pages.js": "text/javascript",
    "parts.js": "text/javascript",
    "plot.js": "text/javascript",
    "vendor/lit-html.js": "text/javascript",
}

/// The file of a path; `/` is the page itself.
pub(crate) fn answer(path: &str) -> Answer {
    let name = match path.trim_start_matches('/') {
        "" => "index.html",
        name => name,
    };
    match FILES.iter().find(|file| file.name == name) {
        Some(file) => Answer::of(200, file.content_type, content(file)),
        None => Answer::refusal(404, "There is no such page."),
    }
}

#[cfg(not(debug_assertions))]
fn content(file: &File) -> &'static [u8] {
    file.content
}

/// While the console is worked on, a reload shows a change.
#[cfg(debug_assertions)]
#[expect(clippy::disallowed_methods, reason = "only where the sources are at hand")]
fn content(file: &File) -> bytes::Bytes {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("web").join(file.name);
    std::fs::read(path).map_or_else(|_| bytes::Bytes::from_static(file.content), bytes::Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "the files beside the sources are what is compared")]
    fn every_file_is_served_and_small() {
        let web = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        let mut count = 0;
        for folder in [web.clone(), web.join("vendor")] {
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                let name = path.strip_prefix(&web).unwrap().to_str().unwrap().to_owned();
                if path.is_file() && !name.ends_with("LICENSE") {
                    assert_eq!(answer(&format!("/{name}")).status, 200, "{name} is missing in FILES");
                    count += 1;
                }
            }
        }
        assert_eq!(count, FILES.len());
        let size: usize = FILES.iter().map(|file| file.content.len()).sum();
        assert!(size < 120_000, "the pages have {size} bytes");
        assert_eq!(answer("/../Cargo.toml").status, 404);
    }
}
