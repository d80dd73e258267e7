//! Prints a canonical descriptor as the text of a file. Not every descriptor has a text, and groups
//! are not printed, so the caller must parse the result and compare it.

use std::collections::{BTreeMap, BTreeSet};

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
    ServiceDescriptorProto, UninterpretedOption,
};

use super::canonical::{is_map_entry, option_name};

/// Returns the options of a declaration, each as `NAME = VALUE`.
macro_rules! options {
    ($declaration:expr) => {
        $declaration.options.iter().flat_map(|it| &it.uninterpreted_option).map(option)
    };
}

struct Printer {
    text: String,
    depth: usize,
    is_proto3: bool,
}

pub(crate) fn print(file: &FileDescriptorProto) -> String {
    let mut to = Printer { text: String::new(), depth: 0, is_proto3: file.syntax() == "proto3" };
    to.line(&format!("syntax = \"{}\";", file.syntax.as_deref().unwrap_or("proto2")));
    let mut scope = String::new();
    if let Some(package) = &file.package {
        to.line(&format!("package {package};"));
        scope = format!(".{package}");
    }
    let public = BTreeSet::from_iter(&file.public_dependency);
    let weak = BTreeSet::from_iter(&file.weak_dependency);
    for (name, index) in file.dependency.iter().zip(0..) {
        let kind = match (public.contains(&index), weak.contains(&index)) {
            (true, _) => "public ",
            (false, true) => "weak ",
            (false, false) => "",
        };
        to.line(&format!("import {kind}{};", quoted(name.as_bytes())));
    }
    to.options(options!(file));
    file.message_type.iter().for_each(|it| to.message(it, &scope));
    file.enum_type.iter().for_each(|it| to.enumeration(it));
    to.extensions(&file.extension);
    file.service.iter().for_each(|it| to.service(it));
    to.text
}

impl Printer {
    fn line(&mut self, line: &str) {
        self.text += &format!("{}{line}\n", "  ".repeat(self.depth));
    }

    fn open(&mut self, head: &str) {
        if self.depth == 0 {
            self.line("");
        }
        self.line(&format!("{head} {{"));
        self.depth += 1;
    }

    fn close(&mut self) {
        self.depth -= 1;
        self.line("}");
    }

    fn options(&mut self, options: impl Iterator<Item = String>) {
        options.for_each(|it| self.line(&format!("option {it};")));
    }

    fn reserved(&mut self, ranges: impl Iterator<Item = String>, names: &[String]) {
        let names = names.iter().map(|it| quoted(it.as_bytes()));
        ranges.chain(names).for_each(|it| self.line(&format!("reserved {it};")));
    }

    fn message(&mut self, message: &DescriptorProto, scope: &str) {
        let scope = format!("{scope}.{}", message.name());
        self.open(&format!("message {}", message.name()));
        self.options(options!(message));
        let ranges = message.reserved_range.iter();
        let ranges = ranges.map(|it| range(it.start(), it.end().saturating_sub(1)));
        self.reserved(ranges, &message.reserved_name);
        for it in &message.extension_range {
            let numbers = range(it.start(), it.end().saturating_sub(1));
            self.line(&format!("extensions {numbers}{};", bracketed(options!(it).collect())));
        }
        self.fields_and_messages(message, &scope);
        message.enum_type.iter().for_each(|it| self.enumeration(it));
        self.extensions(&message.extension);
        self.close();
    }

    /// A map declares a nested message, so the other ones must keep their places between the maps.
    fn fields_and_messages(&mut self, message: &DescriptorProto, scope: &str) {
        let entries = message.nested_type.iter().filter(|it| is_map_entry(it));
        let entries: BTreeMap<_, _> =
            entries.map(|it| (format!("{scope}.{}", it.name()), it)).collect();
        let mut nested = message.nested_type.iter();
        for fields in message.field.chunk_by(|one, next| one.oneof_index == next.oneof_index) {
            let index = fields[0].oneof_index.filter(|_| !fields[0].proto3_optional());
            let oneof = index.and_then(|it| message.oneof_decl.get(usize::try_from(it).ok()?));
            if let Some(oneof) = oneof {
                self.open(&format!("oneof {}", oneof.name()));
                self.options(options!(oneof));
                fields.iter().for_each(|it| self.field(it, &type_name(it)));
                self.close();
                continue;
            }
            for field in fields {
                let Some(entry) = entries.get(field.type_name()) else {
                    self.labelled_field(field);
                    continue;
                };
                let earlier = nested.by_ref().take_while(|it| !is_map_entry(it));
                earlier.for_each(|it| self.message(it, scope));
                let types: Vec<_> = entry.field.iter().take(2).map(type_name).collect();
                self.field(field, &format!("map<{}>", types.join(", ")));
            }
        }
        nested.for_each(|it| self.message(it, scope));
    }

    fn labelled_field(&mut self, field: &FieldDescriptorProto) {
        let label = match field.label() {
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            Label::Optional if self.is_proto3 && !field.proto3_optional() => "",
            Label::Optional => "optional ",
        };
        self.field(field, &format!("{label}{}", type_name(field)));
    }

    fn field(&mut self, field: &FieldDescriptorProto, kind: &str) {
        let default = field.default_value.iter().map(|it| match field.r#type() {
            Type::String => format!("default = {}", quoted(it.as_bytes())),
            // A descriptor has these with their escapes.
            Type::Bytes => format!("default = \"{it}\""),
            _ => format!("default = {it}"),
        });
        let json_name = field.json_name.iter();
        let json_name = json_name.map(|it| format!("json_name = {}", quoted(it.as_bytes())));
        let options = bracketed(default.chain(json_name).chain(options!(field)).collect());
        self.line(&format!("{kind} {} = {}{options};", field.name(), field.number()));
    }

    fn extensions(&mut self, all: &[FieldDescriptorProto]) {
        for fields in all.chunk_by(|one, next| one.extendee == next.extendee) {
            self.open(&format!("extend {}", fields[0].extendee()));
            fields.iter().for_each(|it| self.labelled_field(it));
            self.close();
        }
    }

    fn enumeration(&mut self, it: &EnumDescriptorProto) {
        self.open(&format!("enum {}", it.name()));
        self.options(options!(it));
        let ranges = it.reserved_range.iter().map(|it| range(it.start(), it.end()));
        self.reserved(ranges, &it.reserved_name);
        for value in &it.value {
            let options = bracketed(options!(value).collect());
            self.line(&format!("{} = {}{options};", value.name(), value.number()));
        }
        self.close();
    }

    fn service(&mut self, service: &ServiceDescriptorProto) {
        let stream = |is_stream| if is_stream { "stream " } else { "" };
        self.open(&format!("service {}", service.name()));
        self.options(options!(service));
        for method in &service.method {
            let input = format!("{}{}", stream(method.client_streaming()), method.input_type());
            let output = format!("{}{}", stream(method.server_streaming()), method.output_type());
            self.open(&format!("rpc {}({input}) returns ({output})", method.name()));
            self.options(options!(method));
            self.close();
        }
        self.close();
    }
}

fn type_name(field: &FieldDescriptorProto) -> String {
    let scalar = || field.r#type().as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase();
    field.type_name.clone().unwrap_or_else(scalar)
}

/// The standard options have only these two kinds of values.
fn option(option: &UninterpretedOption) -> String {
    let value = option.string_value.as_deref().map(quoted);
    format!("{} = {}", option_name(option), value.as_deref().unwrap_or(option.identifier_value()))
}

fn bracketed(options: Vec<String>) -> String {
    if options.is_empty() { String::new() } else { format!(" [{}]", options.join(", ")) }
}

fn range(first: i32, last: i32) -> String {
    if first == last { first.to_string() } else { format!("{first} to {last}") }
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}
