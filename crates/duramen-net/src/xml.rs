//! Reads small XML documents as trees without namespaces, and escapes text.

use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::{BytesStart, Event};

/// An element with its content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Element {
    /// Its name, without a prefix.
    pub name: String,
    /// The attribute `type`, without the prefix of its value. Other attributes are dropped.
    pub kind: String,
    /// Its own text, with all white space.
    pub text: String,
    /// The elements in it.
    pub children: Vec<Self>,
    /// Whether its name had a prefix, or its text a CDATA section.
    pub was_simplified: bool,
}

impl Element {
    /// Creates an empty element.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Returns the root, unless the document is invalid, too deep, or has a document type. The caller
    /// limits its size.
    #[must_use]
    pub fn parse(document: &[u8], depth_max: usize) -> Option<Self> {
        Self::parse_few(document, depth_max, usize::MAX)
    }

    /// Like [`Self::parse`], for a large document that may have only a few elements.
    #[must_use]
    pub fn parse_few(document: &[u8], depth_max: usize, mut elements_left: usize) -> Option<Self> {
        let mut reader = Reader::from_str(str::from_utf8(document).ok()?);
        reader.config_mut().expand_empty_elements = true;
        let mut current = Self::default();
        let mut parents = Vec::new();
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if parents.len() < depth_max => {
                    elements_left = elements_left.checked_sub(1)?;
                    parents.push(std::mem::replace(&mut current, Self::of(&tag)?));
                }
                Event::End(_) => {
                    let child = std::mem::replace(&mut current, parents.pop()?);
                    current.children.push(child);
                }
                Event::Text(part) => current.text.push_str(&part),
                Event::CData(part) => {
                    current.text.push_str(&part);
                    current.was_simplified = true;
                }
                Event::GeneralRef(name) => match name.resolve_char_ref().ok()? {
                    Some(character) => current.text.push(character),
                    None => current.text.push_str(resolve_xml_entity(&name)?),
                },
                Event::Decl(_) | Event::Comment(_) => {}
                Event::Eof if parents.is_empty() && current.children.len() == 1 => {
                    return current.children.pop();
                }
                _ => return None,
            }
        }
    }

    fn of(tag: &BytesStart<'_>) -> Option<Self> {
        let mut element = Self::named(without_prefix(tag.name().into_inner()));
        element.was_simplified = tag.name().prefix().is_some();
        for attribute in tag.attributes().with_checks(false) {
            let attribute = attribute.ok()?;
            if attribute.key.local_name().into_inner() == "type" {
                without_prefix(&attribute.value).clone_into(&mut element.kind);
            }
        }
        Some(element)
    }

    /// Returns the first child with a name.
    #[must_use]
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|it| it.name == name)
    }

    /// Returns the text of a child, unless it is missing or empty.
    #[must_use]
    pub fn text_of(&self, name: &str) -> Option<&str> {
        Some(self.child(name)?.text.as_str()).filter(|it| !it.is_empty())
    }

    /// Returns the trimmed text of a nested element, unless it is missing or empty.
    #[must_use]
    pub fn trimmed_at(&self, path: &[&str]) -> Option<&str> {
        let found = path.iter().try_fold(self, |parent, name| parent.child(name))?;
        Some(found.text.trim()).filter(|it| !it.is_empty())
    }
}

fn without_prefix(name: &str) -> &str {
    name.rsplit_once(':').map_or(name, |(_, local)| local)
}

/// Whether XML 1.0 can contain a character.
#[must_use]
pub const fn is_xml(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

/// Escapes text for an element or an attribute. Replaces the characters that XML cannot contain.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            // A parser would turn the character itself into a line feed.
            '\r' => escaped.push_str("&#13;"),
            _ if is_xml(character) => escaped.push(character),
            _ => escaped.push(char::REPLACEMENT_CHARACTER),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_is_read_back() {
        let text = " <&>\"\r\né ";
        let document = format!(r#"<p:a><b i:type="p:t">{}</b></p:a>"#, escape(text));
        let root = Element::parse(document.as_bytes(), 2).unwrap();
        assert_eq!([&root.name, &root.children[0].kind], ["a", "t"]);
        assert_eq!(root.text_of("b"), Some(text));
        assert_eq!(root.trimmed_at(&["b"]), Some(text.trim()));
    }

    #[test]
    fn invalid_and_deep_documents_are_rejected() {
        for text in ["", "<a>", "<a/><a/>", "<a>&x;</a>", "<!DOCTYPE a><a/>", "<a><a><a/></a></a>"]
        {
            assert_eq!(Element::parse(text.as_bytes(), 2), None, "{text}");
        }
    }
}
