//! Reads small XML documents as trees without namespaces, and escapes text.

use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::{BytesStart, Event};

use crate::error::{Condition, Failure};
use crate::limits::{XML_DEPTH_MAX, XML_TAGS_MAX};

#[derive(Debug, Default)]
pub(super) struct Element {
    pub(super) name: String,
    /// The attribute `type`, without the prefix of its value.
    pub(super) kind: String,
    pub(super) text: String,
    pub(super) children: Vec<Self>,
}

impl Element {
    fn of(tag: &BytesStart<'_>) -> Option<Self> {
        let local = |name: &[u8]| Some(str::from_utf8(name).ok()?.rsplit(':').next()?.to_owned());
        let mut element = Self { name: local(tag.name().into_inner())?, ..Self::default() };
        for attribute in tag.attributes().with_checks(false) {
            let attribute = attribute.ok()?;
            if attribute.key.local_name().into_inner() == b"type" {
                element.kind = local(&attribute.value)?;
            }
        }
        Some(element)
    }

    /// Returns an element whose child is the root.
    fn parse(body: &[u8]) -> Option<Self> {
        let mut reader = Reader::from_str(str::from_utf8(body).ok()?);
        reader.config_mut().expand_empty_elements = true;
        let (mut current, mut parents) = (Self::default(), Vec::new());
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if parents.len() < XML_DEPTH_MAX => {
                    parents.push(std::mem::replace(&mut current, Self::of(&tag)?))
                }
                Event::End(_) => {
                    let child = std::mem::replace(&mut current, parents.pop()?);
                    current.children.push(child);
                }
                Event::Text(part) => current.text.push_str(&part.decode().ok()?),
                Event::CData(part) => current.text.push_str(&part.decode().ok()?),
                Event::GeneralRef(name) => match name.resolve_char_ref().ok()? {
                    Some(character) => current.text.push(character),
                    None => current.text.push_str(resolve_xml_entity(&name.decode().ok()?)?),
                },
                Event::Decl(_) | Event::Comment(_) => {}
                Event::Eof if parents.is_empty() => return Some(current),
                _ => return None,
            }
        }
    }

    fn into_child(self, name: &str) -> Option<Self> {
        self.children.into_iter().find(|it| it.name == name)
    }

    pub(super) fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|it| it.name == name)
    }

    /// Returns the text of a child, unless it is missing or empty.
    pub(super) fn text_of(&self, name: &str) -> Option<&str> {
        Some(self.child(name)?.text.as_str()).filter(|it| !it.is_empty())
    }
}

/// Returns the memory that the tree of a document can take, unless it has too many tags.
pub(super) fn memory_bytes(body: &[u8]) -> Result<usize, Failure> {
    let tags = body.iter().filter(|it| **it == b'<').count();
    if tags > XML_TAGS_MAX {
        return Err(Condition::Argument.because(format!("the body may have {XML_TAGS_MAX} tags")));
    }
    // Lists of children have spare room.
    Ok(body.len() + 3 * tags * size_of::<Element>())
}

/// Returns the content of an Atom entry.
pub(super) fn description(body: &[u8]) -> Result<Element, Failure> {
    let content = Element::parse(body)
        .and_then(|it| it.into_child("entry")?.into_child("content")?.children.pop());
    content.ok_or_else(|| {
        Condition::Argument.because(format!(
            "the body must be an Atom entry with content, in up to {XML_DEPTH_MAX} levels"
        ))
    })
}

pub(super) fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\r' => out.push_str("&#13;"),
            '\t' | '\n' | ' '..='\u{fffd}' | '\u{10000}'.. => out.push(character),
            _ => out.push(char::REPLACEMENT_CHARACTER),
        }
    }
    out
}

/// Writes an element that contains text.
pub(super) fn leaf(name: &str, text: &str) -> String {
    format!("<{name}>{}</{name}>", escape(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn xml_is_limited_in_depth_and_has_no_document_type() {
        let nested = |depth: usize| ["<a>".repeat(depth), "</a>".repeat(depth)].concat();
        assert!(Element::parse(nested(XML_DEPTH_MAX).as_bytes()).is_some());
        for text in [nested(XML_DEPTH_MAX + 1).as_str(), "<!DOCTYPE a><a/>", "<a>&b;</a>", "<a>"] {
            assert!(Element::parse(text.as_bytes()).is_none(), "{text}");
        }
    }
}
