//! Small XML documents as trees, without attributes.

use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::Event;

use crate::error::{Code, Failure};
use crate::format::Xml;
use crate::limits::{DOCUMENT_BYTES_MAX, DOCUMENT_DEPTH_MAX};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Element {
    pub(crate) name: String,
    text: String,
    pub(crate) children: Vec<Self>,
}

impl Element {
    pub(crate) fn named(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Reads the body of a request.
    pub(crate) fn of_body(body: &[u8], root: &str) -> Result<Self, Failure> {
        let text = str::from_utf8(body).ok().filter(|it| it.len() <= DOCUMENT_BYTES_MAX);
        text.and_then(|it| Self::parse(it, root)).ok_or_else(|| {
            Code::InvalidXmlDocument
                .because(format!("expected {root}, in up to {DOCUMENT_BYTES_MAX} bytes"))
        })
    }

    pub(crate) fn parse(text: &str, root: &str) -> Option<Self> {
        let mut reader = Reader::from_str(text);
        reader.config_mut().expand_empty_elements = true;
        let mut current = Self::default();
        let mut parents = Vec::new();
        loop {
            match reader.read_event().ok()? {
                Event::Start(tag) if parents.len() < DOCUMENT_DEPTH_MAX => {
                    // Names are written back as they are.
                    let name = str::from_utf8(tag.name().into_inner()).ok().filter(|it| {
                        !it.is_empty() && it.bytes().all(|it| it.is_ascii_alphabetic())
                    })?;
                    parents.push(std::mem::replace(&mut current, Self::named(name)));
                }
                Event::End(_) => {
                    let child = std::mem::replace(&mut current, parents.pop()?);
                    current.children.push(child);
                }
                Event::Text(part) => current.text.push_str(&part.decode().ok()?),
                Event::GeneralRef(name) => match name.resolve_char_ref().ok()? {
                    Some(character) => current.text.push(character),
                    None => current.text.push_str(resolve_xml_entity(&name.decode().ok()?)?),
                },
                Event::Decl(_) | Event::Comment(_) => {}
                Event::Eof if parents.is_empty() && current.children.len() == 1 => {
                    return current.children.pop().filter(|it| it.name == root);
                }
                _ => return None,
            }
        }
    }

    /// Returns the text of a nested element, unless it is missing or empty.
    pub(crate) fn text(&self, path: &[&str]) -> Option<&str> {
        let found = path
            .iter()
            .try_fold(self, |parent, name| parent.children.iter().find(|it| it.name == *name))?;
        Some(found.text.trim()).filter(|it| !it.is_empty())
    }

    pub(crate) fn to_xml(&self) -> Xml {
        let mut xml = Xml::new();
        self.write(&mut xml);
        xml
    }

    fn write(&self, xml: &mut Xml) {
        if self.children.is_empty() {
            return xml.text(&self.name, self.text.trim());
        }
        xml.element(&self.name, |xml| self.children.iter().for_each(|it| it.write(xml)));
    }
}
