//! Renames fields with similar names, which `protoc` accepts and the pool does not. The pool can
//! then find the other mistakes of their file.

use std::collections::BTreeSet;

use prost_types::{DescriptorProto, FieldDescriptorProto};

use crate::error::RegistryError;

/// Returns the number of renamed fields.
pub(super) fn rename(
    messages: &mut [DescriptorProto],
    is_proto3: bool,
) -> Result<usize, RegistryError> {
    let mut renamed = 0;
    for message in messages {
        let mut names = BTreeSet::new();
        if let Some(field) = message.field.iter().find(|it| !names.insert(it.name())) {
            let name = field.name();
            return Err(RegistryError::invalid(format_args!("field {name:?} is defined twice")));
        }
        let mut json_names = BTreeSet::new();
        let mut letters = BTreeSet::new();
        for (index, field) in message.field.iter_mut().enumerate() {
            let has_same_letters =
                is_proto3 && !letters.insert(field.name().replace('_', "").to_ascii_lowercase());
            if has_same_letters || !json_names.insert(json_name(field)) {
                field.name = Some(format!("{}#{index}", field.name()));
                field.json_name = None;
                renamed += 1;
            }
        }
        renamed += rename(&mut message.nested_type, is_proto3)?;
    }
    Ok(renamed)
}

pub(super) fn json_name(field: &FieldDescriptorProto) -> String {
    if let Some(name) = &field.json_name {
        return name.clone();
    }
    let mut words = field.name().split('_');
    let mut name = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        name.extend(letters.next().map(|it| it.to_ascii_uppercase()));
        name.push_str(letters.as_str());
    }
    name
}
