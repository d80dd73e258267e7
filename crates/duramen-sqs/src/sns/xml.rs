//! Writes the responses of the Query protocol.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Response, StatusCode};
use serde_json::{Value, json};

use crate::error::{Code, Failure};
use crate::format::Texts;

const NAMESPACE: &str = "http://sns.amazonaws.com/doc/2010-03-31/";

pub(super) fn list(items: impl IntoIterator<Item = Value>) -> Value {
    json!({ "member": Value::from_iter(items) })
}

pub(super) fn map(all: Texts) -> Value {
    let entries = all.into_iter().map(|(key, value)| json!({ "key": key, "value": value }));
    json!({ "entry": Value::from_iter(entries) })
}

/// Returns the response to a known action.
pub(super) fn response(action: &str, result: &Value, request_id: &str) -> Response<Bytes> {
    let content = json!({ format!("{action}Result"): result, "ResponseMetadata": { "RequestId": request_id } });
    document(&format!("{action}Response"), &content)
}

pub(crate) fn error_response(failure: &Failure, request_id: &str) -> Response<Bytes> {
    let (code, status) = translate(failure.code);
    let side = if status.is_client_error() { "Sender" } else { "Receiver" };
    let error = json!({ "Type": side, "Code": code, "Message": failure.message });
    let mut response =
        document("ErrorResponse", &json!({ "Error": error, "RequestId": request_id }));
    *response.status_mut() = status;
    response
}

/// Returns the result of an entry that a batch has rejected.
pub(super) fn failed_entry(id: &str, failure: &Failure) -> Value {
    let (code, status) = translate(failure.code);
    json!({ "Id": id, "Code": code, "Message": failure.message, "SenderFault": status.is_client_error() })
}

/// Returns the name and the status that an error has in SNS.
fn translate(code: Code) -> (String, StatusCode) {
    let (name, status) = match code {
        Code::AccessDenied => ("AuthorizationError", StatusCode::FORBIDDEN),
        Code::InternalFailure => ("InternalError", StatusCode::INTERNAL_SERVER_ERROR),
        Code::InvalidMessageContents | Code::InvalidParameterValue | Code::MissingParameter => {
            ("InvalidParameter", StatusCode::BAD_REQUEST)
        }
        Code::QueueDoesNotExist => ("NotFound", StatusCode::NOT_FOUND),
        Code::RequestThrottled => ("Throttling", StatusCode::BAD_REQUEST),
        Code::ResourceNotFoundException => ("ResourceNotFound", StatusCode::NOT_FOUND),
        _ => return (format!("{code:?}"), code.status()),
    };
    (name.to_owned(), status)
}

fn document(root: &str, content: &Value) -> Response<Bytes> {
    let mut xml = format!("<{root} xmlns=\"{NAMESPACE}\">");
    write_content(&mut xml, content);
    xml.extend(["</", root, ">"]);
    let mut response = Response::new(Bytes::from(xml));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/xml"));
    response
}

/// An array repeats the element, and null omits it.
fn write_element(xml: &mut String, name: &str, value: &Value) {
    match value {
        Value::Null => {}
        Value::Array(items) => items.iter().for_each(|item| write_element(xml, name, item)),
        _ => {
            xml.extend(["<", name, ">"]);
            write_content(xml, value);
            xml.extend(["</", name, ">"]);
        }
    }
}

fn write_content(xml: &mut String, value: &Value) {
    match value {
        Value::Object(fields) => fields.iter().for_each(|(name, it)| write_element(xml, name, it)),
        Value::String(text) => text.chars().for_each(|it| write_char(xml, it)),
        other => xml.push_str(&other.to_string()),
    }
}

fn write_char(xml: &mut String, character: char) {
    match character {
        '&' => xml.push_str("&amp;"),
        '<' => xml.push_str("&lt;"),
        '>' => xml.push_str("&gt;"),
        '\r' => xml.push_str("&#13;"),
        '\t' | '\n' | ' '..='\u{fffd}' | '\u{10000}'.. => xml.push(character),
        // XML cannot contain the others, even escaped.
        _ => xml.push(char::REPLACEMENT_CHARACTER),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_has_these_bytes() {
        let result =
            json!({ "Names": list([json!("<&>\r\u{1}"), json!(true)]), "NextToken": null });
        let expected = "<ListResponse xmlns=\"http://sns.amazonaws.com/doc/2010-03-31/\"><ListResult><Names>\
            <member>&lt;&amp;&gt;&#13;\u{fffd}</member><member>true</member></Names></ListResult>\
            <ResponseMetadata><RequestId>7</RequestId></ResponseMetadata></ListResponse>";
        assert_eq!(response("List", &result, "7").body(), expected);
    }
}
