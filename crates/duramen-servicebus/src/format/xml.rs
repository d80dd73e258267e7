//! The XML of requests and responses.

pub(crate) use duramen_net::xml::{Element, escape};

use crate::error::{Condition, Failure};
use crate::limits::{XML_DEPTH_MAX, XML_TAGS_MAX};

/// Returns the memory that the tree of a document can take, unless it has too many tags.
pub(crate) fn memory_bytes(body: &[u8]) -> Result<usize, Failure> {
    let tags = body.iter().filter(|it| **it == b'<').count();
    if tags > XML_TAGS_MAX {
        return Err(Condition::Argument.because(format!("the body may have {XML_TAGS_MAX} tags")));
    }
    // Lists of children have spare room.
    Ok(body.len() + 3 * tags * size_of::<Element>())
}

/// Returns the content of an Atom entry.
pub(crate) fn description(body: &[u8]) -> Result<Element, Failure> {
    let entry = Element::parse(body, XML_DEPTH_MAX).filter(|it| it.name == "entry");
    let content = entry.and_then(|it| it.children.into_iter().find(|it| it.name == "content"));
    content.and_then(|mut it| it.children.pop()).ok_or_else(|| {
        Condition::Argument.because(format!(
            "the body must be an Atom entry with content, in up to {XML_DEPTH_MAX} levels"
        ))
    })
}

/// Writes an element that contains text.
pub(crate) fn leaf(name: &str, text: &str) -> String {
    format!("<{name}>{}</{name}>", escape(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_is_limited_in_depth_and_has_no_document_type() {
        let nested = |depth: usize| {
            format!(
                "<entry><content>{}{}</content></entry>",
                "<a>".repeat(depth - 2),
                "</a>".repeat(depth - 2)
            )
        };
        assert!(description(nested(XML_DEPTH_MAX).as_bytes()).is_ok());
        for text in [nested(XML_DEPTH_MAX + 1), format!("<!DOCTYPE entry>{}", nested(3))] {
            assert!(description(text.as_bytes()).is_err(), "{text}");
        }
    }
}
