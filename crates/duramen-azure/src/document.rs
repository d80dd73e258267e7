//! The XML documents that are stored and returned: policies and service properties.

use duramen_net::xml::Element;

use crate::error::{Code, Failure};
use crate::format::Xml;
use crate::limits::{DOCUMENT_BYTES_MAX, DOCUMENT_DEPTH_MAX};

/// Reads the body of a request.
pub(crate) fn of_body(body: &[u8], root: &str) -> Result<Element, Failure> {
    let text = str::from_utf8(body).ok().filter(|it| it.len() <= DOCUMENT_BYTES_MAX);
    text.and_then(|it| parse(it, root)).ok_or_else(|| {
        Code::InvalidXmlDocument
            .because(format!("expected {root}, in up to {DOCUMENT_BYTES_MAX} bytes"))
    })
}

pub(crate) fn parse(text: &str, root: &str) -> Option<Element> {
    Element::parse(text.as_bytes(), DOCUMENT_DEPTH_MAX)
        .filter(|it| it.name == root && has_plain_names(it))
}

/// Names are written back as they are.
fn has_plain_names(element: &Element) -> bool {
    !element.was_simplified
        && !element.name.is_empty()
        && element.name.bytes().all(|it| it.is_ascii_alphabetic())
        && element.children.iter().all(has_plain_names)
}

pub(crate) fn to_xml(root: &Element) -> Xml {
    let mut xml = Xml::new();
    write(root, &mut xml);
    xml
}

fn write(element: &Element, xml: &mut Xml) {
    if element.children.is_empty() {
        return xml.text(&element.name, element.text.trim());
    }
    xml.element(&element.name, |xml| element.children.iter().for_each(|it| write(it, xml)));
}

#[cfg(test)]
mod tests {
    #[test]
    fn document_that_would_read_back_differently_is_rejected() {
        assert!(super::parse("<A><B>c</B></A>", "A").is_some());
        for text in ["<A><x:B>c</x:B></A>", "<x:A/>", "<A><B><![CDATA[c]]></B></A>"] {
            assert_eq!(super::parse(text, "A"), None, "{text}");
        }
    }
}
