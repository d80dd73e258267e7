//! Checks a binary message without building it, which could take fifty times its size.

use std::collections::BTreeSet;
use std::error::Error;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{Cardinality, Kind, MessageDescriptor, Syntax};

use crate::budget::Budget;
use crate::limits::VALUE_DEPTH_MAX;

/// Packed numbers are only skipped.
const PACKED_BYTES_PER_STEP: usize = 8;

/// Unknown fields and the contents of groups are not checked.
pub(crate) fn check_message(
    kind: &MessageDescriptor,
    mut rest: &[u8],
    depth: usize,
    budget: &mut Budget,
) -> Result<(), Box<dyn Error>> {
    if depth > VALUE_DEPTH_MAX {
        return Err("it is nested too deeply".into());
    }
    let mut required = BTreeSet::new();
    while !rest.is_empty() {
        budget.spend(1)?;
        let (number, wire_type) = decode_key(&mut rest)?;
        let start = rest;
        skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
        if wire_type == WireType::StartGroup {
            budget.spend(start.len() - rest.len())?;
        }
        let Some(field) = kind.get_field(number) else { continue };
        required.extend((field.cardinality() == Cardinality::Required).then_some(number));
        let mut content = &start[..start.len() - rest.len()];
        let has_length = wire_type == WireType::LengthDelimited;
        if has_length {
            decode_varint(&mut content)?;
        }
        match field.kind() {
            Kind::Message(_) if field.is_group() => {}
            Kind::Message(inner) if has_length => {
                check_message(&inner, content, depth + 1, budget)?
            }
            Kind::String if has_length => _ = str::from_utf8(content)?,
            other if other.wire_type() == wire_type => {}
            packed if has_length && field.is_list() => {
                budget.spend(content.len() / PACKED_BYTES_PER_STEP)?;
                while !content.is_empty() {
                    skip_field(packed.wire_type(), number, &mut content, DecodeContext::default())?;
                }
            }
            _ => return Err(format!("field {} has the wrong wire type", field.name()).into()),
        }
    }
    if kind.parent_file().syntax() != Syntax::Proto2 {
        return Ok(());
    }
    budget.spend(kind.fields().len())?;
    if let Some(field) = kind
        .fields()
        .find(|it| it.cardinality() == Cardinality::Required && !required.contains(&it.number()))
    {
        return Err(format!("field {} is missing", field.name()).into());
    }
    Ok(())
}
