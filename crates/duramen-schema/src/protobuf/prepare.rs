//! Bounds the work of resolving a file's names, and removes its custom options.
//!
//! Those options do not change how messages are encoded. Their definitions are often not
//! registered, and the parser of their values has no limit for nesting.

use prost_types::field_descriptor_proto::Type;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};

use crate::error::RegistryError;
use crate::limits::{PROTOBUF_NAME_BYTES_MAX, PROTOBUF_RANGES_MAX};

/// The kinds of declarations share no trait.
macro_rules! remove_custom_options {
    ($($declarations:expr),+) => {$(
        for declaration in $declarations {
            if let Some(options) = &mut declaration.options {
                options.uninterpreted_option.retain(is_standard);
            }
        }
    )+};
}

fn is_standard(option: &UninterpretedOption) -> bool {
    option.aggregate_value.is_none() && matches!(&option.name[..], [name] if !name.is_extension)
}

pub(super) fn file(file: &mut FileDescriptorProto) -> Result<(), RegistryError> {
    if !matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3")) {
        return Err(RegistryError::invalid("its syntax is unknown"));
    }
    file.source_code_info = None;
    remove_custom_options!([&mut *file], &mut file.extension, &mut file.service);
    full_name_bytes(0, file.name())?;
    let scope = full_name_bytes(0, file.package())?;
    file.extension.iter().try_for_each(check_field)?;
    file.dependency.iter().try_for_each(|it| check_names([it]))?;
    for service in &mut file.service {
        full_name_bytes(scope, service.name())?;
        service
            .method
            .iter()
            .try_for_each(|it| check_names([it.name(), it.input_type(), it.output_type()]))?;
        remove_custom_options!(&mut service.method);
    }
    types(scope, &mut file.message_type, &mut file.enum_type)
}

/// The parsers limit the nesting of messages.
fn types(
    scope: usize,
    messages: &mut [DescriptorProto],
    enums: &mut [EnumDescriptorProto],
) -> Result<(), RegistryError> {
    remove_custom_options!(&mut *messages, &mut *enums);
    for it in enums {
        full_name_bytes(scope, it.name())?;
        check_ranges(it.reserved_range.iter().map(|it| (it.start(), it.end())).collect())?;
        it.value.iter().try_for_each(|it| check_names([it.name()]))?;
        remove_custom_options!(&mut it.value);
    }
    for it in messages {
        let reserved = it.reserved_range.iter().map(|it| (it.start(), it.end()));
        let ranges = reserved.chain(it.extension_range.iter().map(|it| (it.start(), it.end())));
        check_ranges(ranges.map(|(start, end)| (start, end.saturating_sub(1))).collect())?;
        it.field.iter().chain(&it.extension).try_for_each(check_field)?;
        remove_custom_options!(
            &mut it.field,
            &mut it.extension,
            &mut it.oneof_decl,
            &mut it.extension_range
        );
        types(full_name_bytes(scope, it.name())?, &mut it.nested_type, &mut it.enum_type)?;
    }
    Ok(())
}

fn full_name_bytes(scope: usize, name: &str) -> Result<usize, RegistryError> {
    let bytes = scope + usize::from(scope > 0) + name.len();
    if bytes > PROTOBUF_NAME_BYTES_MAX {
        let reason = format!("a name has more than {PROTOBUF_NAME_BYTES_MAX} bytes");
        return Err(RegistryError::invalid(reason));
    }
    Ok(bytes)
}

fn check_names<const N: usize>(names: [&str; N]) -> Result<(), RegistryError> {
    names.into_iter().try_for_each(|name| full_name_bytes(0, name).map(drop))
}

fn check_field(field: &FieldDescriptorProto) -> Result<(), RegistryError> {
    // The pool panics at these, which `protoc` never writes.
    let default = field.default_value().replace(r"\\", "_");
    let overflows = default.split('\\').skip(1).any(|it| it.starts_with(['4', '5', '6', '7']));
    if field.r#type() == Type::Bytes && (overflows || !default.is_ascii()) {
        return Err(RegistryError::invalid("the default of a field has an invalid escape"));
    }
    check_names([field.name(), field.type_name(), field.extendee()])
}

/// Checks ranges that include their ends.
fn check_ranges(mut ranges: Vec<(i32, i32)>) -> Result<(), RegistryError> {
    ranges.sort_unstable();
    if !ranges.is_sorted_by(|(start, end), (next, _)| start <= end && end < next) {
        return Err(RegistryError::invalid("reserved ranges of numbers overlap"));
    }
    if ranges.len() > PROTOBUF_RANGES_MAX {
        let reason = format!("a type reserves more than {PROTOBUF_RANGES_MAX} ranges of numbers");
        return Err(RegistryError::invalid(reason));
    }
    Ok(())
}
