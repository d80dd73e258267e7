//! Schemas of Protocol Buffers. Clients send the text of a file, or its descriptor in Base64.

mod canonical;
mod compare;
pub(crate) mod cost;
mod decode;
mod known;
mod message;
mod prepare;
mod print;
mod scan;
mod similar;
mod sort;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;
use prost_reflect::{DescriptorPool, FileDescriptor};
use prost_types::FileDescriptorProto;

pub(crate) use self::canonical::canonical;
pub(crate) use self::compare::{has_same_messages, read_problems};
pub(crate) use self::decode::{decode, memory_bytes};
pub(crate) use self::message::check_message;
pub(crate) use self::print::print;
pub(crate) use self::sort::sort;
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::{PROTOBUF_PART_BYTES, PROTOBUF_PARTS_MAX};
use crate::schema::Source;

/// Parses a schema after those that it imports. Returns `None` if it may be valid, but cannot be
/// checked: the parser lacks a feature, or a stored import does not parse.
pub(crate) fn parse(
    sources: &[Source<'_>],
    budget: &mut Budget,
) -> Result<Option<FileDescriptor>, RegistryError> {
    let (own, imports) = sources.split_last().expect("the sources end with the schema itself");
    sources.iter().try_for_each(|it| budget.read(it.text))?;
    let (mut files, mut parts) =
        (Files { pool: DescriptorPool::global(), exports: BTreeMap::new() }, 0);
    let Some(file) = read(own, &mut parts, budget)? else { return Ok(None) };
    let has_imports = imports.iter().all(|it| {
        read(it, &mut parts, budget)
            .ok()
            .flatten()
            .is_some_and(|file| files.add(file, budget) == Ok(true))
    });
    // This also fails if an import has used up the budget.
    budget.spend(1 + 4 * parts)?;
    let is_added = has_imports && files.add(file, budget)?;
    Ok(files.pool.get_file_by_name(own.name).filter(|_| is_added))
}

struct Files {
    /// It starts with the files in `google/protobuf`.
    pool: DescriptorPool,
    /// What each file passes on with `import public`. The pool takes exponential time to find that.
    exports: BTreeMap<String, BTreeSet<String>>,
}

impl Files {
    /// Returns `false` for similar names of fields, which `protoc` accepts and the pool does not.
    fn add(
        &mut self,
        mut file: FileDescriptorProto,
        budget: &mut Budget,
    ) -> Result<bool, RegistryError> {
        prepare::file(&mut file)?;
        budget.spend(cost::link_steps(&file, &self.pool))?;
        let is_proto3 = file.syntax() == "proto3";
        let renamed = similar::rename(&mut file.message_type, is_proto3)?;
        let public = file
            .public_dependency
            .iter()
            .filter_map(|it| file.dependency.get(usize::try_from(*it).ok()?));
        let (exports, imports) = (self.visible(public), self.visible(file.dependency.iter()));
        for import in &imports {
            if self.pool.get_file_by_name(import).is_none() {
                let missing =
                    || RegistryError::invalid(format_args!("no reference is named {import:?}"));
                let known = known::file(import).ok_or_else(missing)?;
                self.pool.add_file_descriptor_proto(known).map_err(RegistryError::invalid)?;
            }
        }
        self.exports.insert(file.name().to_owned(), exports);
        file.dependency = Vec::from_iter(imports);
        (file.public_dependency, file.weak_dependency) = Default::default();
        self.pool.add_file_descriptor_proto(file).map_err(RegistryError::invalid)?;
        Ok(renamed == 0)
    }

    fn visible<'a>(&self, imports: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
        let imports = BTreeSet::from_iter(imports).into_iter();
        imports
            .flat_map(|it| self.exports.get(it).into_iter().flatten().chain([it]))
            .cloned()
            .collect()
    }
}

/// Returns `None` for a file with an edition.
fn read(
    source: &Source<'_>,
    parts: &mut usize,
    budget: &mut Budget,
) -> Result<Option<FileDescriptorProto>, RegistryError> {
    let mut count = |more: usize| {
        *parts += more;
        if *parts > PROTOBUF_PARTS_MAX {
            return Err(RegistryError::invalid("it has too many declarations"));
        }
        budget.reserve(more * PROTOBUF_PART_BYTES)
    };
    if let Some(bytes) = descriptor_bytes(source.text) {
        // The tag of every nested part starts with such a byte.
        count(bytes.iter().filter(|it| **it & 7 == 2 && !it.is_ascii_lowercase()).count())?;
        let mut file = FileDescriptorProto::decode(&*bytes).map_err(RegistryError::invalid)?;
        count(file.public_dependency.len())?;
        file.name = Some(source.name.to_owned());
        return Ok((file.syntax() != "editions").then_some(file));
    }
    let code = scan::checked_code(source.text)?;
    count(code.matches([';', '{', ',']).count())?;
    if code.split_once('=').is_some_and(|(first, _)| first.trim() == "edition") {
        return Ok(None);
    }
    // Only this form of the error has the line and the column.
    let parsed = protox_parse::parse(source.name, &code);
    parsed.map(Some).map_err(|error| RegistryError::invalid(format_args!("{error:?}")))
}

/// Returns `None` for the text of a file, because every declaration has a brace or a semicolon.
pub(crate) fn descriptor_bytes(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.trim()).ok()
}

/// Returns the descriptor of a parsed text in Base64, with its imports as they were written.
pub(crate) fn serialize(file: &FileDescriptor, text: &str) -> Result<String, RegistryError> {
    let FileDescriptorProto { dependency, public_dependency, weak_dependency, .. } =
        read(&Source { name: file.name(), text }, &mut 0, &mut Budget::new())?.unwrap_or_default();
    let file = FileDescriptorProto {
        dependency,
        public_dependency,
        weak_dependency,
        ..file.file_descriptor_proto().clone()
    };
    Ok(BASE64_STANDARD.encode(file.encode_to_vec()))
}
