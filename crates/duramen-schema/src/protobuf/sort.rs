//! Sorts the declarations of a canonical descriptor where their order has no effect on records.
//! Messages keep their places, because records name their message by its position.

use std::collections::BTreeSet;

use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use super::canonical::is_map_entry;

pub(crate) fn sort(file: &mut FileDescriptorProto) {
    let before = file.dependency.clone();
    file.dependency.sort();
    for indexes in [&mut file.public_dependency, &mut file.weak_dependency] {
        let names = indexes.iter().filter_map(|it| before.get(usize::try_from(*it).ok()?));
        let names: BTreeSet<_> = names.collect();
        let places = file.dependency.iter().zip(0..).filter(|(name, _)| names.contains(name));
        *indexes = places.map(|(_, index)| index).collect();
    }
    file.service.sort_by(|one, other| one.name.cmp(&other.name));
    for service in &mut file.service {
        service.method.sort_by(|one, other| one.name.cmp(&other.name));
    }
    extensions(&mut file.extension);
    enums(&mut file.enum_type);
    file.message_type.iter_mut().for_each(message);
}

fn message(it: &mut DescriptorProto) {
    it.field.sort_by_key(|it| it.number);
    it.reserved_range.sort_by_key(|it| it.start);
    it.reserved_name.sort();
    it.extension_range.sort_by_key(|it| it.start);
    oneofs(it);
    map_entries(&mut it.nested_type);
    extensions(&mut it.extension);
    enums(&mut it.enum_type);
    it.nested_type.iter_mut().for_each(message);
}

fn oneofs(message: &mut DescriptorProto) {
    let before = message.oneof_decl.clone();
    message.oneof_decl.sort_by(|one, other| one.name.cmp(&other.name));
    for field in &mut message.field {
        field.oneof_index = field.oneof_index.and_then(|index| {
            let name = &before.get(usize::try_from(index).ok()?)?.name;
            i32::try_from(message.oneof_decl.partition_point(|it| it.name < *name)).ok()
        });
    }
}

/// Sorts the entries of maps among the places that they have between the other messages.
fn map_entries(nested: &mut [DescriptorProto]) {
    let mut places: Vec<_> = nested.iter_mut().filter(|it| is_map_entry(it)).collect();
    let mut entries: Vec<_> = places.iter_mut().map(|it| std::mem::take(*it)).collect();
    entries.sort_by(|one, other| one.name.cmp(&other.name));
    for (place, entry) in places.into_iter().zip(entries) {
        *place = entry;
    }
}

fn extensions(all: &mut [FieldDescriptorProto]) {
    all.sort_by(|one, other| (&one.extendee, one.number).cmp(&(&other.extendee, other.number)));
}

fn enums(all: &mut [EnumDescriptorProto]) {
    all.sort_by(|one, other| one.name.cmp(&other.name));
    for it in all {
        it.reserved_range.sort_by_key(|it| it.start);
        it.reserved_name.sort();
        // The first value is the default. The sort is stable, so a number keeps its first name.
        if let Some((_, others)) = it.value.split_first_mut() {
            others.sort_by_key(|it| it.number);
        }
    }
}
