//! The XML, the dates and the pop receipts of requests and responses.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use duramen_auth::Digest;
use duramen_broker::Receipt;
use duramen_net::xml::{Element, escape, is_xml};
use duramen_types::Timestamp;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use jiff::fmt::rfc2822::{DateTimeParser, DateTimePrinter};

use crate::error::{Code, Failure};
use crate::limits;

/// The expiry of a message without a time to live.
const NEVER: &str = "Fri, 31 Dec 9999 23:59:59 GMT";

/// Writes a document.
pub(crate) struct Xml(String);

impl Xml {
    pub(crate) fn new() -> Self {
        Self(r#"<?xml version="1.0" encoding="utf-8"?>"#.to_owned())
    }

    pub(crate) fn element(&mut self, name: &str, content: impl FnOnce(&mut Self)) {
        self.element_with(name, None, content);
    }

    pub(crate) fn element_with(
        &mut self,
        name: &str,
        attribute: Option<(&str, &str)>,
        content: impl FnOnce(&mut Self),
    ) {
        self.0.extend(["<", name]);
        if let Some((name, value)) = attribute {
            self.0.extend([" ", name, "=\""]);
            self.0.push_str(&escape(value));
            self.0.push('"');
        }
        self.0.push('>');
        content(self);
        self.0.extend(["</", name, ">"]);
    }

    pub(crate) fn text(&mut self, name: &str, text: &str) {
        self.element(name, |xml| xml.0.push_str(&escape(text)));
    }

    pub(crate) fn into_text(self) -> String {
        self.0
    }

    pub(crate) fn response(self, status: StatusCode) -> Response<Bytes> {
        let mut response = empty(status).map(|_| self.0.into());
        set_header(&mut response, "content-type", "application/xml");
        response
    }
}

impl Failure {
    pub(crate) fn response(&self) -> Response<Bytes> {
        let (mut xml, code) = (Xml::new(), format!("{:?}", self.code));
        xml.element("Error", |xml| {
            xml.text("Code", &code);
            xml.text("Message", &self.message);
        });
        let mut response = xml.response(self.code.status());
        set_header(&mut response, "x-ms-error-code", &code);
        response
    }
}

pub(crate) fn empty(status: StatusCode) -> Response<Bytes> {
    let mut response = Response::new(Bytes::new());
    *response.status_mut() = status;
    response
}

/// Sets a header, unless HTTP cannot represent it.
pub(crate) fn set_header(response: &mut Response<Bytes>, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        response.headers_mut().insert(name, value);
    }
}

/// Reads `<QueueMessage><MessageText>TEXT</MessageText></QueueMessage>`.
pub(crate) fn message_text(body: &[u8]) -> Result<String, Failure> {
    let text = read_text(body).filter(|text| text.chars().all(is_xml)).ok_or_else(|| {
        let reason = "expected a QueueMessage with one MessageText, without control characters";
        Code::InvalidXmlDocument.because(reason)
    })?;
    if text.len() > limits::MESSAGE_BYTES_MAX {
        let reason = format!("a message has at most {} bytes", limits::MESSAGE_BYTES_MAX);
        return Err(Code::RequestBodyTooLarge.because(reason));
    }
    Ok(text)
}

fn read_text(body: &[u8]) -> Option<String> {
    let mut root = Element::parse_few(body, 2, 2)?;
    let child = root.children.pop()?;
    let is_message = root.name == "QueueMessage" && root.text.trim_ascii().is_empty();
    (is_message && child.name == "MessageText").then_some(child.text)
}

pub(crate) fn date(time: Timestamp) -> String {
    let time = jiff::Timestamp::from_millisecond(time.as_millis().max(0)).ok();
    let text = time.and_then(|it| DateTimePrinter::new().timestamp_to_rfc9110_string(&it).ok());
    text.unwrap_or_else(|| NEVER.to_owned())
}

pub(crate) fn parse_date(text: &str) -> Option<Timestamp> {
    Some(Timestamp::from_millis(DateTimeParser::new().parse_timestamp(text).ok()?.as_millisecond()))
}

/// Parses the time of a signature or a policy: ISO 8601, perhaps only a date.
pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    let time: jiff::Timestamp = text.parse().or_else(|_| format!("{text}T00:00Z").parse()).ok()?;
    Some(Timestamp::from_millis(time.as_millisecond()))
}

/// Returns the broker's receipt and four bytes of the hash of the message's id, in base64 for URLs.
/// A message that was never delivered has the delivery number 0.
pub(crate) fn pop_receipt(receipt: &Receipt, id: &str) -> String {
    let mut bytes = Vec::new();
    receipt.encode(&mut bytes);
    bytes.extend(&Digest::of(id.as_bytes()).0[..4]);
    URL_SAFE_NO_PAD.encode(bytes)
}

pub(crate) fn parse_pop_receipt(text: &str, id: &str) -> Result<Receipt, Failure> {
    let bytes = URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
    let receipt = bytes.get(..Receipt::BYTES).and_then(Receipt::decode);
    let receipt =
        receipt.ok_or_else(|| Code::InvalidQueryParameterValue.because("popreceipt is invalid"))?;
    if pop_receipt(&receipt, id) != text {
        return Err(Code::PopReceiptMismatch.because("the pop receipt is of another message"));
    }
    Ok(receipt)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn document(text: &str) -> String {
        let mut xml = Xml::new();
        xml.element("QueueMessage", |xml| xml.text("MessageText", text));
        xml.0
    }

    #[test]
    fn largest_message_fits_into_a_request() {
        let text = "\"".repeat(limits::MESSAGE_BYTES_MAX);
        assert!(document(&text).len() <= limits::BODY_BYTES_MAX);
        assert_eq!(message_text(document(&text).as_bytes()).as_ref(), Ok(&text));
        let larger = message_text(document(&(text + "a")).as_bytes());
        assert_eq!(larger.unwrap_err().code, Code::RequestBodyTooLarge);
    }

    #[test]
    fn only_one_complete_message_text_is_accepted() {
        let read = |inner: &str| message_text(format!("<QueueMessage>{inner}").as_bytes()).ok();
        assert_eq!(read("\n <MessageText/>\n</QueueMessage>\n").as_deref(), Some(""));
        let mixed = "<MessageText> &#xe9;<![CDATA[<&>]]>&apos;</MessageText></QueueMessage>";
        assert_eq!(read(mixed).as_deref(), Some(" é<&>'"));
        for inner in [
            "</QueueMessage>",
            "<MessageText>a</MessageText>",
            "<MessageText>&own;</MessageText></QueueMessage>",
            "<MessageText>&#1;</MessageText></QueueMessage>",
            "<MessageText><b/></MessageText></QueueMessage>",
            "<MessageText/><MessageText/></QueueMessage>",
        ] {
            assert_eq!(read(inner), None, "{inner}");
        }
    }

    #[test]
    fn dates_outside_of_the_calendar_are_clamped() {
        let dates = [i64::MIN, i64::MAX].map(|ms| date(Timestamp::from_millis(ms)));
        assert_eq!(dates, ["Thu, 01 Jan 1970 00:00:00 GMT", NEVER]);
    }

    #[test]
    fn pop_receipt_belongs_to_one_message() {
        let receipt = Receipt::decode(&[7; Receipt::BYTES]).unwrap();
        let text = pop_receipt(&receipt, "a");
        assert_eq!(parse_pop_receipt(&text, "a"), Ok(receipt));
        assert_eq!(parse_pop_receipt(&text, "b").unwrap_err().code, Code::PopReceiptMismatch);
    }

    proptest! {
        #[test]
        fn text_survives_a_document(text in "([ \t\r\n<>&\"'\\];#]|\\PC){0,40}") {
            prop_assert_eq!(message_text(document(&text).as_bytes()), Ok(text));
        }

        #[test]
        fn truncated_document_is_rejected(text in "\\PC{0,9}", at in any::<prop::sample::Index>()) {
            let document = document(&text);
            prop_assert!(message_text(&document.as_bytes()[..at.index(document.len())]).is_err());
        }
    }
}
