//! The schema registry as a pure state machine: schemas with ids, and subjects with versions.
//!
//! ```text
//!  Change ──Registry::plan──▶ Records ──a compacted topic──▶ Registry::apply
//! ```
//!
//! Planning makes all decisions. A [`Record`] only sets or removes the value of one key, so the
//! last record of each key is enough to rebuild a [`Registry`]. The caller must append the records
//! of a plan atomically, and directly after those from which the plan was made.

mod avro;
mod budget;
mod error;
mod format;
mod json;
mod json_schema;
mod large_work;
mod level;
pub mod limits;
mod mode;
mod parsed;
mod pattern;
mod protobuf;
mod registry;
mod schema;
mod validator;
mod value;

pub use budget::{Budget, Lifeline};
pub use error::{DecodeError, RegistryError};
pub use format::Record;
pub use json::JsonSize;
pub use large_work::LargeWork;
pub use level::Level;
pub use mode::Mode;
pub use pattern::{Pattern, PatternCost};
pub use registry::{Change, Deletion, Outcome, Plan, Registered, Registry, Shown};
pub use schema::{Reference, Schema, SchemaId, SchemaType, Version};
pub use validator::{Encoding, Validator};
pub use value::{Form, ValueDecoder, framed_value};
