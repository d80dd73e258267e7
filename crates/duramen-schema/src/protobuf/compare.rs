//! Decides whether one file can read the messages of another. Fields are matched by their numbers.

use std::collections::BTreeSet;

use prost_reflect::{Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};

use crate::limits::PROBLEMS_MAX;

/// Returns why a reader cannot read a writer's messages.
pub(crate) fn read_problems(reader: &FileDescriptor, writer: &FileDescriptor) -> Vec<String> {
    let (mut problems, mut seen) = (Vec::new(), BTreeSet::new());
    let mut waiting: Vec<_> = writer.messages().collect();
    while problems.len() < PROBLEMS_MAX
        && let Some(written) = waiting.pop()
    {
        if !seen.insert(written.full_name().to_owned()) {
            continue;
        }
        waiting.extend(written.child_messages().filter(|it| !it.is_map_entry()));
        match reader.parent_pool().get_message_by_name(written.full_name()) {
            Some(read) => problems.extend(message_problems(&read, &written, &mut waiting)),
            None => problems.push(format!("message {} is missing", written.full_name())),
        }
    }
    problems
}

/// Compares the fields of two messages. Adds the messages that both use to `waiting`.
fn message_problems(
    read: &MessageDescriptor,
    written: &MessageDescriptor,
    waiting: &mut Vec<MessageDescriptor>,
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
            || !kinds.iter().map(encoding).eq(others.iter().map(encoding))
        {
            report(&field, "has another type");
            continue;
        }
        let packed = other.field_descriptor_proto().options.as_ref().and_then(|it| it.packed);
        if packed.unwrap_or(other.is_packed()) && !field.is_list() {
            report(&field, "is a single number, but is written as a list");
        }
        waiting.extend(others.iter().filter_map(Kind::as_message).cloned());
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
