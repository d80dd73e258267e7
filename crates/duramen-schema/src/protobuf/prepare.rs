//! Bounds the work of resolving a file's names, and removes its custom options.
//!
//! Those options do not change how messages are encoded. Their definitions are often not
//! registered, and the parser of their values has no limit for nesting.

use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, UninterpretedOption};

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
    for service in &mut file.service {
        full_name_bytes(scope, service.name())?;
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
        check_ranges(it.reserved_range.len())?;
        remove_custom_options!(&mut it.value);
    }
    for it in messages {
        check_ranges(it.reserved_range.len() + it.extension_range.len())?;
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

fn check_ranges(ranges: usize) -> Result<(), RegistryError> {
    if ranges > PROTOBUF_RANGES_MAX {
        let reason = format!("a type reserves more than {PROTOBUF_RANGES_MAX} ranges of numbers");
        return Err(RegistryError::invalid(reason));
    }
    Ok(())
}
