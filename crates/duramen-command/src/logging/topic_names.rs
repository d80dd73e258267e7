//! Replaces the ids of topics in log lines by their names. The lower layers know only the ids, and
//! their errors repeat them.

use std::io::{self, Write};
use std::sync::OnceLock;

use duramen_types::TopicId;

/// The length of a UUID with its hyphens.
const ID_BYTES: usize = 36;

type Lookup = dyn Fn(TopicId) -> Option<String> + Send + Sync;

static LOOKUP: OnceLock<Box<Lookup>> = OnceLock::new();

/// Names the topics in all further lines. `lookup` runs wherever a line is logged, so it must not
/// take a lock under which other code logs.
pub fn name_topics(lookup: impl Fn(TopicId) -> Option<String> + Send + Sync + 'static) {
    LOOKUP.get_or_init(|| Box::new(lookup));
}

/// Each write must be a whole event. The names of topics need no escaping.
pub(super) struct NamedTopics<W>(pub(super) W);

impl<W: Write> Write for NamedTopics<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        match LOOKUP.get() {
            Some(lookup) => self.0.write_all(&with_names(event, lookup))?,
            None => self.0.write_all(event)?,
        }
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Paths keep their ids, because an operator must find the files.
fn with_names(mut rest: &[u8], lookup: &Lookup) -> Vec<u8> {
    let mut line = Vec::with_capacity(rest.len());
    while let Some((byte, after)) = rest.split_first() {
        if line.last() != Some(&b'/')
            && let Some(name) = leading_topic(rest).and_then(lookup)
        {
            line.extend(name.as_bytes());
            rest = &rest[ID_BYTES..];
        } else {
            line.push(*byte);
            rest = after;
        }
    }
    line
}

/// Returns the topic if the text starts with a partition, in the form `ID-NUMBER`.
fn leading_topic(text: &[u8]) -> Option<TopicId> {
    let (id, [b'-', b'0'..=b'9', ..]) = text.split_at_checked(ID_BYTES)? else { return None };
    TopicId::parse(str::from_utf8(id).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_partitions_are_named_except_in_paths() {
        let id = TopicId::from_bytes([7; 16]);
        let lookup = move |topic| (topic == id).then(|| "orders".to_owned());
        let kept = format!("dir=/ä/{id}-3 id={id} partition={}-3", TopicId::NIL);
        let line = with_names(format!("{id}-3 {kept} group={id}-12").as_bytes(), &lookup);
        assert_eq!(String::from_utf8(line).unwrap(), format!("orders-3 {kept} group=orders-12"));
    }
}
