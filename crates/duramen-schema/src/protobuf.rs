//! Schemas of Protocol Buffers. Clients send the text of a file, or its descriptor in Base64.

mod compare;
mod known;
mod prepare;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;
use prost_reflect::{DescriptorPool, FileDescriptor};
use prost_types::FileDescriptorProto;

pub(crate) use self::compare::{has_same_messages, read_problems};
use crate::budget::Budget;
use crate::error::RegistryError;
use crate::limits::PROTOBUF_PARTS_MAX;
use crate::schema::Source;

/// Parses a schema after those that it imports. Returns `None` if one of them uses an edition,
/// which the parser does not know.
pub(crate) fn parse(
    sources: &[Source<'_>],
    budget: &mut Budget,
) -> Result<Option<FileDescriptor>, RegistryError> {
    // This pool starts with the files in `google/protobuf`.
    let (mut pool, mut parts) = (DescriptorPool::global(), 0);
    for source in sources {
        budget.read(source.text)?;
        let Some(mut file) = read(source, &mut parts)? else { return Ok(None) };
        file.name = Some(source.name.to_owned());
        prepare::file(&mut file)?;
        for import in &file.dependency {
            if pool.get_file_by_name(import).is_none() {
                let missing =
                    || RegistryError::invalid(format_args!("no reference is named {import:?}"));
                let known = known::file(import).ok_or_else(missing)?;
                pool.add_file_descriptor_proto(known).map_err(RegistryError::invalid)?;
            }
        }
        pool.add_file_descriptor_proto(file).map_err(RegistryError::invalid)?;
    }
    budget.spend(4 * parts)?;
    Ok(sources.last().and_then(|own| pool.get_file_by_name(own.name)))
}

fn read(
    source: &Source<'_>,
    parts: &mut usize,
) -> Result<Option<FileDescriptorProto>, RegistryError> {
    let descriptor = descriptor_bytes(source.text);
    *parts += match &descriptor {
        // The tag of every nested part starts with such a byte.
        Some(bytes) => bytes.iter().filter(|it| **it & 7 == 2 && !it.is_ascii_lowercase()).count(),
        None => source.text.matches([';', '{', ',']).count(),
    };
    if *parts > PROTOBUF_PARTS_MAX {
        return Err(RegistryError::invalid("it has too many declarations"));
    }
    if let Some(bytes) = descriptor {
        let file = FileDescriptorProto::decode(&*bytes).map_err(RegistryError::invalid)?;
        return Ok((file.syntax() != "editions").then_some(file));
    }
    match protox_parse::parse(source.name, source.text) {
        Ok(file) => Ok(Some(file)),
        Err(_) if source.text.lines().any(declares_edition) => Ok(None),
        // Only this form of the error has the line and the column.
        Err(error) => Err(RegistryError::invalid(format_args!("{error:?}"))),
    }
}

fn declares_edition(line: &str) -> bool {
    line.split_once('=').is_some_and(|(key, value)| {
        key.trim() == "edition" && value.trim().starts_with(['"', '\''])
    })
}

/// Returns `None` for the text of a file, because every declaration has a brace or a semicolon.
pub(crate) fn descriptor_bytes(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text.trim()).ok()
}

/// Returns the descriptor of a file in Base64.
pub(crate) fn serialize(file: &FileDescriptor) -> String {
    BASE64_STANDARD.encode(file.file_descriptor_proto().encode_to_vec())
}
