//! Limits of the registry, each with its reason.

/// Length of a subject: that of the longest topic name with `-value`.
pub const SUBJECT_NAME_BYTES_MAX: usize = 255;

/// Size of a schema with the names in its references. Confluent's registry has about the same.
pub const SCHEMA_BYTES_MAX: usize = 1 << 20;

/// Memory of a new schema while it is parsed, by the estimate of `JsonSize`. A record with as many
/// fields as fit the largest schema needs about 22 MiB.
pub const TREE_BYTES_MAX: usize = 32 << 20;

/// The same for a JSON schema with those that it refers to. A comparison holds two such sets.
pub const DOCUMENTS_BYTES_MAX: usize = 2 * TREE_BYTES_MAX;

/// Memory of the parsed schemas of a request above which it waits for other such requests. Schemas
/// with a few thousand fields stay below it.
pub(crate) const LARGE_WORK_BYTES: usize = 16 << 20;

/// Schemas that one schema refers to, directly or indirectly.
pub const REFERENCES_MAX: usize = 100;

/// Size of those schemas together. A check holds all their types in memory.
pub const REFERENCED_BYTES_MAX: usize = 4 << 20;

/// Versions of a subject, including soft-deleted ones. One batch must be able to delete them all.
pub const VERSIONS_MAX: usize = 1_000;

/// Size of the schemas of a subject, so that the writers of one topic cannot fill the registry.
pub const SUBJECT_BYTES_MAX: usize = 16 << 20;

/// Size of all schemas. A node that serves the registry holds them in memory.
pub const REGISTRY_BYTES_MAX: usize = 128 << 20;

/// Schemas, versions and settings together. Lists and deletions scan them.
pub const KEYS_MAX: usize = 100_000;

/// The highest id and version, because clients use signed 32-bit numbers.
pub const NUMBER_MAX: u32 = i32::MAX.cast_unsigned();

/// Ids that are skipped after a restore or a recovery. The earlier cluster may have given them to
/// schemas that were lost, and clients may still know those.
pub const SKIPPED_IDS: u32 = 1_000_000;

/// Length of a full name in an Avro schema. Names are compared often.
pub const AVRO_NAME_BYTES_MAX: usize = 512;

/// Declarations of a Protobuf schema and its imports, as estimated before they are parsed.
pub const PROTOBUF_PARTS_MAX: usize = 50_000;

/// Memory of each of these declarations.
pub(crate) const PROTOBUF_PART_BYTES: usize = 1_500;

/// Length of the full name of a Protobuf type. Each of its fields has a copy.
pub const PROTOBUF_NAME_BYTES_MAX: usize = 512;

/// Reserved ranges of a Protobuf type. Each field is compared with all of them.
pub const PROTOBUF_RANGES_MAX: usize = 1_000;

/// Ranges of Protobuf extensions that share options. Each gets a copy of them.
pub const PROTOBUF_SHARED_OPTIONS_MAX: usize = 8;

/// Nesting of two JSON schemas that are compared, across references. The comparison is recursive.
pub const COMPARISON_DEPTH_MAX: usize = 200;

/// Memory of a compiled pattern for the names of properties.
pub const PATTERN_BYTES: usize = 256 << 10;

/// The fewest steps for compiling it, so that a comparison holds at most 128 patterns.
pub const PATTERN_STEPS: usize = STEPS_MAX / 128;

/// The steps for each byte of a pattern, so that none has more than 16 KiB. Parsing takes hundreds
/// of bytes for each, and a class takes time in the square of its length.
pub const PATTERN_STEPS_PER_BYTE: usize = 256;

/// Work for one request, in steps of about one comparison. This takes a second or two, and is
/// enough to compare a schema with the largest subject.
pub const STEPS_MAX: usize = 4 << 20;

/// Further work to recognize a Protobuf schema in another spelling. After it, the schema counts as new.
pub(crate) const FORM_STEPS: usize = STEPS_MAX / 4;

/// Incompatibilities that one check reports.
pub const PROBLEMS_MAX: usize = 10;

/// Nesting of an Avro value that is decoded. The decoder is recursive.
pub const VALUE_DEPTH_MAX: usize = 100;

/// Size of a decoded value. An empty record or a null needs no input, so the input is no bound.
pub const DECODED_BYTES_MAX: usize = 8 << 20;

/// Fields and branches of a schema that the messages of one request are compared with: about a second.
pub(crate) const VALIDATION_STEPS: usize = 32 << 20;

/// Size of a Protobuf message that is decoded. Its tree can take hundreds of times as much memory.
pub(crate) const PROTOBUF_DECODED_BYTES: usize = 256 << 10;

/// That size times the width of the schema. Up to a width of 512, the largest message is decoded.
pub(crate) const PROTOBUF_DECODED_WORK: usize = 512 * PROTOBUF_DECODED_BYTES;

/// Nested objects of a decoded Protobuf message. Each needs room on the stack.
pub(crate) const PROTOBUF_DECODED_DEPTH: usize = 32;
