//! Serves the files of the console. A debug build reads them from the repository, so that a change
//! needs only a reload.

use std::io::Write as _;
use std::path::Path;
use std::sync::OnceLock;

use axum::body::Body;
use bytes::Bytes;
use duramen_auth::Digest;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode};

/// The names and contents of the files in `console/`, by the build script.
const EMBEDDED: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

const TYPES: [(&str, &str); 7] = [
    ("html", "text/html; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("css", "text/css; charset=utf-8"),
    ("svg", "image/svg+xml"),
    ("json", "application/json"),
    ("png", "image/png"),
    ("ico", "image/x-icon"),
];

/// A file that is ready to be sent.
#[derive(Clone, Debug)]
pub(crate) struct File {
    kind: &'static str,
    plain: Bytes,
    compressed: Option<Bytes>,
    tag: String,
}

/// Returns the file at the path of a request.
pub(crate) fn find(path: &str) -> Option<File> {
    static PREPARED: [OnceLock<File>; EMBEDDED.len()] = [const { OnceLock::new() }; EMBEDDED.len()];
    let name = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (_, kind) =
        TYPES.iter().find(|it| name.rsplit_once('.').is_some_and(|end| end.1 == it.0))?;
    if cfg!(debug_assertions)
        && let Some(contents) = read(name)
    {
        return Some(File::new(kind, contents.into()));
    }
    let index = EMBEDDED.iter().position(|(known, _)| *known == name)?;
    Some(PREPARED[index].get_or_init(|| File::new(kind, EMBEDDED[index].1.into())).clone())
}

fn read(name: &str) -> Option<Vec<u8>> {
    let is_plain = |part: &str| {
        part.starts_with(char::is_alphanumeric)
            && part.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it))
    };
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("console");
    name.split('/').all(is_plain).then(|| std::fs::read(directory.join(name)).ok())?
}

impl File {
    pub(crate) fn new(kind: &'static str, plain: Bytes) -> Self {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        let compressed = encoder.write_all(&plain).and_then(|()| encoder.finish());
        // The tag is weak, because both encodings have it.
        let tag = format!("W/\"{:.16}\"", Digest::of(&plain).to_hex());
        Self { kind, plain, compressed: compressed.ok().map(Bytes::from), tag }
    }

    pub(crate) fn respond(self, request: &HeaderMap) -> Response<Body> {
        let has = |name, item: &str| {
            let list = request.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
            list.split(',').any(|it| it.trim() == item)
        };
        let mut response = Response::new(Body::from(self.plain));
        if has(IF_NONE_MATCH, &self.tag) {
            (*response.status_mut(), *response.body_mut()) =
                (StatusCode::NOT_MODIFIED, Body::empty());
        } else if let Some(compressed) = self.compressed.filter(|_| has(ACCEPT_ENCODING, "gzip")) {
            *response.body_mut() = Body::from(compressed);
            response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(self.kind));
        headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
        // The names of the files stay the same after an upgrade.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        headers.extend(HeaderValue::try_from(self.tag).ok().map(|tag| (ETAG, tag)));
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_the_console_are_served() {
        assert!(EMBEDDED.iter().any(|(name, _)| *name == "index.html") && find("/").is_some());
        let absolute = concat!("/", env!("CARGO_MANIFEST_DIR"), "/console/index.html");
        for path in ["/../console/index.html", "/../../../docs/openapi.json", absolute, "/no.js"] {
            assert!(find(path).is_none(), "{path}");
        }
    }
}
