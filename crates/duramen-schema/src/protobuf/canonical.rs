//! Gives all spellings of a file one descriptor. Hashes of it are stored, so it should not change.

use prost::Message as _;
use prost_reflect::{FileDescriptor, ReflectMessage, Value};
use prost_types::field_descriptor_proto::Type;
use prost_types::uninterpreted_option::NamePart;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    UninterpretedOption,
};

use super::{descriptor_bytes, read, similar};
use crate::budget::Budget;
use crate::schema::Source;

/// Lists all options as a text has them, ordered by name. The kinds of options share no trait.
macro_rules! spell_options {
    ($($declarations:expr),+) => {$(
        for declaration in $declarations {
            let Some(mut options) = declaration.options.take() else { continue };
            let mut all = std::mem::take(&mut options.uninterpreted_option);
            all.extend(interpreted(&options));
            all.sort_by_cached_key(option_name);
            if !all.is_empty() {
                declaration.options.get_or_insert_default().uninterpreted_option = all;
            }
        }
    )+};
}

/// Returns the declarations of a text, with the full names from its parsed file. Returns `None` for
/// a descriptor with parts that are not decoded, such as custom options, and without enough budget.
pub(crate) fn canonical(
    parsed: &FileDescriptor,
    text: &str,
    budget: &mut Budget,
) -> Option<FileDescriptorProto> {
    if let Some(bytes) = descriptor_bytes(text)
        && FileDescriptorProto::decode(&*bytes).ok()?.encoded_len() != bytes.len()
    {
        return None;
    }
    let mut file = read(&Source { name: parsed.name(), text }, &mut 0, budget).ok()??;
    let parsed = parsed.file_descriptor_proto();
    file.name = None;
    file.source_code_info = None;
    file.syntax.take_if(|it| it == "proto2");
    file.package.take_if(|it| it.is_empty());
    spell_options!([&mut file], &mut file.service);
    for (service, parsed) in file.service.iter_mut().zip(&parsed.service) {
        spell_options!(&mut service.method);
        for (method, parsed) in service.method.iter_mut().zip(&parsed.method) {
            method.input_type.clone_from(&parsed.input_type);
            method.output_type.clone_from(&parsed.output_type);
            method.client_streaming.take_if(|it| !*it);
            method.server_streaming.take_if(|it| !*it);
        }
    }
    fields(&mut file.extension, &parsed.extension);
    messages(&mut file.message_type, &parsed.message_type);
    enums(&mut file.enum_type);
    Some(file)
}

/// The parsers limit the nesting of messages.
fn messages(all: &mut [DescriptorProto], parsed: &[DescriptorProto]) {
    spell_options!(&mut *all);
    for (message, parsed) in all.iter_mut().zip(parsed) {
        spell_options!(&mut message.oneof_decl, &mut message.extension_range);
        fields(&mut message.field, &parsed.field);
        fields(&mut message.extension, &parsed.extension);
        messages(&mut message.nested_type, &parsed.nested_type);
        enums(&mut message.enum_type);
    }
}

fn fields(all: &mut [FieldDescriptorProto], parsed: &[FieldDescriptorProto]) {
    spell_options!(&mut *all);
    for (field, parsed) in all.iter_mut().zip(parsed) {
        if field.r#type() != Type::Group {
            field.r#type = parsed.r#type;
        }
        field.type_name.clone_from(&parsed.type_name);
        field.extendee.clone_from(&parsed.extendee);
        field.set_label(parsed.label());
        field.proto3_optional.take_if(|it| !*it);
        let json_name = field.json_name.take();
        field.json_name = json_name.filter(|it| *it != similar::json_name(field));
    }
}

fn enums(all: &mut [EnumDescriptorProto]) {
    spell_options!(&mut *all);
    for it in all {
        spell_options!(&mut it.value);
    }
}

/// Returns the standard options of a descriptor as the parser reads them from a text.
fn interpreted(options: &impl ReflectMessage) -> Vec<UninterpretedOption> {
    let mut all = Vec::new();
    for (field, value) in options.transcode_to_dynamic().fields() {
        let name = vec![NamePart { name_part: field.name().to_owned(), is_extension: false }];
        let mut option = UninterpretedOption { name, ..Default::default() };
        match value {
            Value::String(text) => option.string_value = Some(text.clone().into_bytes()),
            Value::EnumNumber(number) => {
                let known = field.kind().as_enum().and_then(|it| it.get_value(*number));
                let name = known.map_or(number.to_string(), |it| it.name().to_owned());
                option.identifier_value = Some(name);
            }
            _ => option.identifier_value = value.as_bool().map(|it| it.to_string()),
        }
        all.push(option);
    }
    all
}

pub(super) fn option_name(option: &UninterpretedOption) -> String {
    let part = |it: &NamePart| {
        if it.is_extension { format!("({})", it.name_part) } else { it.name_part.clone() }
    };
    option.name.iter().map(part).collect::<Vec<_>>().join(".")
}

/// Whether a message of a canonical descriptor holds the entries of a map.
pub(super) fn is_map_entry(message: &DescriptorProto) -> bool {
    let mut options = message.options.iter().flat_map(|it| &it.uninterpreted_option);
    options.any(|it| option_name(it) == "map_entry" && it.identifier_value() == "true")
}
