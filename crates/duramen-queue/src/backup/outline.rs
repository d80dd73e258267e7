//! Finds what a page refers to, so that a backup can be checked without a cluster.

use duramen_types::Offset;

use super::PageError;
use super::format::{Item, next_item};

/// The records and the topic that a page depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageOutline {
    /// The first record that the queue reads from its partition after a restore. A message with a
    /// copy of its record needs none.
    pub first_needed: Option<Offset>,
    /// The topic that receives the outputs in the page.
    pub destination: Option<String>,
}

impl PageOutline {
    /// Reads a page of a ledger or of unsent outputs.
    ///
    /// # Errors
    /// [`PageError::Malformed`].
    pub fn of(mut page: &[u8]) -> Result<Self, PageError> {
        let (mut first, mut without_copy, mut destination) = (None, None, None);
        while let Some(item) = next_item(&mut page)? {
            match item {
                Item::Begin { frontier, .. } => first = Some(frontier),
                Item::Message(offset, _) => {
                    first = first.into_iter().chain(without_copy.replace(offset)).min();
                }
                Item::Record(..) => without_copy = None,
                Item::Destination { topic, .. } => destination = Some(topic.to_owned()),
                Item::Error(_)
                | Item::Output(_)
                | Item::PrivateOutput(_)
                | Item::State(..)
                | Item::Mark(_)
                | Item::Routing(_) => {}
            }
        }
        Ok(Self { first_needed: first.into_iter().chain(without_copy).min(), destination })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_needs_its_frontier_and_the_messages_without_a_copy() {
        let (begin, copy) = ([0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 0], [2, 8, 1, 0]);
        let [third, fifth] = [3, 5].map(|offset| [1, offset, 0, 1, 0, 0, 0, 0]);
        let needed = |items: &[&[u8]]| {
            PageOutline::of(&items.concat()).unwrap().first_needed.map(Offset::get)
        };
        assert_eq!(needed(&[&begin]), Some(9));
        assert_eq!(needed(&[&begin, &third, &fifth]), Some(3));
        assert_eq!(needed(&[&begin, &third, &copy, &fifth]), Some(5));
        assert_eq!(needed(&[&begin, &third, &fifth, &copy]), Some(3));
        assert_eq!(needed(&[&third, &copy]), None);
        let outputs = PageOutline::of(&[4, 1, b't', 2, 0]).unwrap();
        assert_eq!(outputs, PageOutline { first_needed: None, destination: Some("t".into()) });
        assert!(PageOutline::of(&[9]).is_err());
    }
}
