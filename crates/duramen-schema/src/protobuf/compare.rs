//! Decides whether one file can read the messages of another. Fields are matched by their numbers.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};

use crate::limits::PROBLEMS_MAX;

/// The written messages that are still to be compared.
#[derive(Default)]
struct Waiting {
    /// Each has the name of the message that reads it.
    messages: Vec<(String, MessageDescriptor)>,
    /// The reader of each message that has moved to another package, and all these readers. A
    /// message has only one such partner, which bounds the work.
    moved: BTreeMap<String, String>,
    moved_readers: BTreeSet<String>,
}

impl Waiting {
    fn add_namesakes(&mut self, written: impl Iterator<Item = MessageDescriptor>) {
        self.messages.extend(written.map(|it| (it.full_name().to_owned(), it)));
    }

    /// Returns whether one type can read the other. Messages are then compared later.
    fn add_types(&mut self, read: &Kind, written: &Kind) -> bool {
        let (Kind::Message(read), Kind::Message(written)) = (read, written) else {
            return encoding(read) == encoding(written);
        };
        let fits = read.full_name() == written.full_name() || self.add_move(read, written);
        if fits {
            self.messages.push((read.full_name().to_owned(), written.clone()));
        }
        fits
    }

    /// Returns whether a message has only changed its package.
    fn add_move(&mut self, read: &MessageDescriptor, written: &MessageDescriptor) -> bool {
        // Some known imports are declared without their fields.
        let has_fields = read.fields().len() > 0 && written.fields().len() > 0;
        if !has_fields || name_in_package(read) != name_in_package(written) {
            return false;
        }
        if let Some(partner) = self.moved.get(written.full_name()) {
            return partner == read.full_name();
        }
        let is_free = self.moved_readers.insert(read.full_name().to_owned());
        if is_free {
            self.moved.insert(written.full_name().to_owned(), read.full_name().to_owned());
        }
        is_free
    }
}

fn name_in_package(message: &MessageDescriptor) -> &str {
    message.full_name()[message.package_name().len()..].trim_start_matches('.')
}

/// Returns why a reader cannot read a writer's messages.
pub(crate) fn read_problems(reader: &FileDescriptor, writer: &FileDescriptor) -> Vec<String> {
    let (mut problems, mut seen) = (Vec::new(), BTreeSet::new());
    let mut waiting = Waiting::default();
    waiting.add_namesakes(writer.messages());
    while problems.len() < PROBLEMS_MAX
        && let Some((name, written)) = waiting.messages.pop()
    {
        if !seen.insert((name.clone(), written.full_name().to_owned())) {
            continue;
        }
        if name == written.full_name() {
            waiting.add_namesakes(written.child_messages().filter(|it| !it.is_map_entry()));
        }
        match reader.parent_pool().get_message_by_name(&name) {
            Some(read) => problems.extend(message_problems(&read, &written, &mut waiting)),
            None => problems.push(format!("message {name} is missing")),
        }
    }
    problems
}

/// Compares the fields of two messages. Adds the messages that both use to `waiting`.
fn message_problems(
    read: &MessageDescriptor,
    written: &MessageDescriptor,
    waiting: &mut Waiting,
) -> Vec<String> {
    let mut problems = Vec::new();
    let mut report = |field: &FieldDescriptor, problem: &str| {
        problems.push(format!("field {} of {} {problem}", field.number(), read.full_name()));
    };
    let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
    for field in read.fields() {
        let other = written.get_field(field.number());
        if is_required(&field) && !other.as_ref().is_some_and(is_required) {
            report(&field, "is required, but may be missing");
        }
        let Some(other) = other else { continue };
        let (kinds, others) = (kinds(&field), kinds(&other));
        if field.is_group() != other.is_group()
            || kinds.len() != others.len()
            || !kinds.iter().zip(&others).all(|(read, written)| waiting.add_types(read, written))
        {
            report(&field, "has another type");
            continue;
        }
        let packed = other.field_descriptor_proto().options.as_ref().and_then(|it| it.packed);
        if packed.unwrap_or(other.is_packed()) && !field.is_list() {
            report(&field, "is a single number, but is written as a list");
        }
    }
    for oneof in read.oneofs() {
        let mut shared = oneof.fields().filter_map(|it| written.get_field(it.number()));
        let home = shared.next().and_then(|first| first.containing_oneof());
        if let Some(field) = shared.find(|it| home.is_none() || it.containing_oneof() != home) {
            report(&field, "is in a oneof with a field that may be written as well");
        }
    }
    let remaining: BTreeSet<_> = read.oneofs().map(|it| it.name().to_owned()).collect();
    for oneof in written.oneofs().filter(|it| remaining.contains(it.name())) {
        let mut cases = oneof.fields().filter(|it| !it.field_descriptor_proto().proto3_optional());
        if let Some(field) = cases.find(|it| read.get_field(it.number()).is_none()) {
            report(&field, "is missing from its oneof");
        }
    }
    problems
}

/// Returns the type of a field, or those of a map's keys and values.
fn kinds(field: &FieldDescriptor) -> Vec<Kind> {
    match field.kind() {
        Kind::Message(entry) if entry.is_map_entry() => {
            entry.fields().take(2).map(|it| it.kind()).collect()
        }
        kind => vec![kind],
    }
}

/// Returns the same text for types that can read each other's values.
fn encoding(kind: &Kind) -> &str {
    match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => {
            "int64"
        }
        Kind::Sint32 | Kind::Sint64 => "sint64",
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32",
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64",
        Kind::String | Kind::Bytes => "bytes",
        Kind::Float => "float",
        Kind::Double => "double",
        Kind::Message(message) => message.full_name(),
    }
}

/// Whether two files declare the same messages in the same order, and the same enums. Records name
/// their message by its position.
pub(crate) fn has_same_messages(one: &FileDescriptor, other: &FileDescriptor) -> bool {
    let [one, other] = [one, other].map(|file| {
        let proto = file.file_descriptor_proto();
        let (mut messages, mut enums) = (proto.message_type.clone(), proto.enum_type.clone());
        let (mut waiting, mut all_enums): (Vec<_>, Vec<_>) =
            (messages.iter_mut().collect(), enums.iter_mut().collect());
        while let Some(message) = waiting.pop() {
            message.options = None;
            message.field.iter_mut().for_each(|it| it.options = None);
            message.field.sort_by_key(|it| it.number);
            message.oneof_decl.iter_mut().for_each(|it| it.options = None);
            all_enums.extend(&mut message.enum_type);
            waiting.extend(&mut message.nested_type);
        }
        for it in all_enums {
            it.options = None;
            it.value.iter_mut().for_each(|value| value.options = None);
        }
        (file.syntax(), file.package_name(), messages, enums)
    });
    one == other
}
