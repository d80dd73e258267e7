//! A parsed schema of any language.

use prost_reflect::FileDescriptor;

use crate::budget::Budget;
use crate::error::RegistryError;
use crate::schema::{SchemaType, Source};
use crate::{avro, json_schema, protobuf};

#[derive(Debug)]
pub(crate) enum Parsed {
    Avro(avro::Types),
    Json(json_schema::Documents),
    Protobuf(FileDescriptor),
    /// A schema that the parsers cannot read.
    Unchecked,
}

impl Parsed {
    /// Parses the last source. Each source follows those that it needs.
    pub(crate) fn new(
        kind: SchemaType,
        sources: &[Source<'_>],
        budget: &mut Budget,
    ) -> Result<Self, RegistryError> {
        Ok(match kind {
            SchemaType::Avro => {
                Self::Avro(avro::Types::parse(sources.iter().map(|it| it.text), budget)?)
            }
            SchemaType::Json => Self::Json(json_schema::Documents::parse(sources, budget)?),
            SchemaType::Protobuf => {
                protobuf::parse(sources, budget)?.map_or(Self::Unchecked, Self::Protobuf)
            }
        })
    }

    /// Returns why this schema cannot read the data of another one in the same language.
    pub(crate) fn read_problems(
        &self,
        writer: &Self,
        budget: &mut Budget,
    ) -> Result<Vec<String>, RegistryError> {
        match (self, writer) {
            (Self::Avro(reader), Self::Avro(writer)) => avro::read_problems(reader, writer, budget),
            (Self::Json(reader), Self::Json(writer)) => {
                json_schema::read_problem(reader, writer, budget).map(Vec::from_iter)
            }
            (Self::Protobuf(reader), Self::Protobuf(writer)) => {
                budget.spend(protobuf::cost::comparison_steps(reader.parent_pool()))?;
                Ok(protobuf::read_problems(reader, writer))
            }
            _ => Ok(Vec::new()),
        }
    }
}
