//! Writes entries, feeds and errors. JavaScript's client depends on Azure's prefixes of namespaces.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};

use super::Call;
use super::target::Page;
use crate::format::xml::{escape, leaf};
use crate::rules::scalar::time_text;

const ATOM: &str = r#"xmlns="http://www.w3.org/2005/Atom""#;
const CONNECT: &str = r#"xmlns="http://schemas.microsoft.com/netservices/2010/10/servicebus/connect" xmlns:i="http://www.w3.org/2001/XMLSchema-instance""#;

/// Returns a document whose root is `entry`, `feed` or `Error`.
pub(super) fn response(root: &str, body: String) -> Response<Bytes> {
    let content_type = match root {
        "entry" => "application/atom+xml;type=entry;charset=utf-8",
        "feed" => "application/atom+xml;type=feed;charset=utf-8",
        _ => "application/xml; charset=utf-8",
    };
    let mut response = Response::new(Bytes::from(body));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

pub(super) fn error(status: StatusCode, text: &str) -> Response<Bytes> {
    let body = format!("<Error>{}{}</Error>", leaf("Code", status.as_str()), leaf("Detail", text));
    let mut response = response("Error", body);
    *response.status_mut() = status;
    response
}

impl Call<'_> {
    pub(super) fn now(&self) -> String {
        time_text(self.node.broker.now().as_millis())
    }

    /// Clients take names from the title or from the path in the id. `content` is XML.
    pub(super) fn entry(&self, path: &str, title: &str, element: &str, content: &str) -> String {
        let url = escape(&format!("{}/{path}?api-version=2021-05", self.request.base_url()));
        let (title, now) = (escape(title), self.now());
        [
            format!(r#"<entry {ATOM}><id>{url}</id><title type="text">{title}</title>"#),
            format!("<published>{now}</published><updated>{now}</updated>"),
            format!(r#"<author><name>duramen</name></author><link rel="self" href="{url}"/>"#),
            format!(r#"<content type="application/xml"><{element} {CONNECT}>"#),
            format!("{content}</{element}></content></entry>"),
        ]
        .concat()
    }

    /// Python's client takes the second link for that of the next page.
    pub(super) fn feed(&self, title: &str, entries: &str, next: Option<Page>) -> Response<Bytes> {
        let url = escape(&format!(
            "{}{}?api-version=2021-05",
            self.request.base_url(),
            self.request.head.uri.path()
        ));
        let next = next.map(|Page { skip, top }| {
            format!(r#"<link rel="next" href="{url}&amp;%24skip={skip}&amp;%24top={top}"/>"#)
        });
        let parts = [
            format!(r#"<feed {ATOM}><title type="text">{title}</title><id>{url}</id>"#),
            format!(r#"<updated>{}</updated><link rel="self" href="{url}"/>"#, self.now()),
            format!("{}{entries}</feed>", next.unwrap_or_default()),
        ];
        response("feed", parts.concat())
    }
}
