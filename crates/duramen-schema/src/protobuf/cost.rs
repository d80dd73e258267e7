//! Estimates the work of the Protobuf library, which cannot be interrupted.

use prost_reflect::{DescriptorPool, MessageDescriptor};
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto,
};

use crate::limits::PROTOBUF_RANGES_MAX;

/// Bytes of a name that are copied and hashed in one step.
const NAME_BYTES_PER_STEP: usize = 64;

/// Items of a list that are searched in one step.
pub(crate) const SEARCHED_PER_STEP: usize = 16;

/// Values of an enum that are moved in one step, to insert another before them.
const MOVED_PER_STEP: usize = 2_048;

/// The steps of each declaration cover a scope of this length.
const USUAL_SCOPE_BYTES: usize = 128;

/// The size of a full name.
#[derive(Clone, Copy, Default)]
struct Scope {
    parts: usize,
    bytes: usize,
}

impl Scope {
    fn with(self, name: &str) -> Self {
        Self { parts: self.parts + name.split('.').count(), bytes: self.bytes + name.len() + 1 }
    }

    /// Each declaration keeps several copies of its scope.
    const fn copy_steps(self, declarations: usize) -> usize {
        declarations * self.bytes.saturating_sub(USUAL_SCOPE_BYTES)
    }

    /// A relative name is looked up in each enclosing scope.
    fn lookup_steps(self, name: &str) -> usize {
        if name.is_empty() || name.starts_with('.') {
            return 0;
        }
        self.parts * (1 + (self.bytes + name.len()) / NAME_BYTES_PER_STEP)
    }
}

#[derive(Default)]
struct Linking {
    steps: usize,
    /// Fields whose default is searched among the values of an enum.
    defaults: usize,
    largest_enum: usize,
}

/// Returns the steps for adding a file to a pool, beyond those for each declaration.
pub(super) fn link_steps(file: &FileDescriptorProto, pool: &DescriptorPool) -> usize {
    let scope = Scope::default().with(file.package());
    let mut linking = Linking::default();
    linking.types(scope, &file.message_type, &file.enum_type);
    linking.fields(scope, &file.extension, PROTOBUF_RANGES_MAX);
    for service in &file.service {
        let scope = scope.with(service.name());
        linking.steps += scope.copy_steps(1 + service.method.len());
        for method in &service.method {
            let scope = scope.with(method.name());
            linking.steps += scope.lookup_steps(method.input_type());
            linking.steps += scope.lookup_steps(method.output_type());
        }
    }
    let imported = pool.all_enums().map(|it| it.values().len());
    let largest_enum = imported.fold(linking.largest_enum, usize::max);
    linking.steps + linking.defaults * largest_enum / SEARCHED_PER_STEP
}

impl Linking {
    fn types(&mut self, scope: Scope, messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) {
        for it in enums {
            let values = it.value.len();
            self.steps += scope.copy_steps(1 + values);
            self.largest_enum = self.largest_enum.max(values);
            self.steps += values * it.reserved_range.len() / SEARCHED_PER_STEP;
            self.steps += values * values / MOVED_PER_STEP;
        }
        for it in messages {
            let scope = scope.with(it.name());
            self.steps += scope.copy_steps(1 + it.oneof_decl.len());
            self.fields(scope, &it.field, it.reserved_range.len() + it.extension_range.len());
            self.fields(scope, &it.extension, PROTOBUF_RANGES_MAX);
            self.types(scope, &it.nested_type, &it.enum_type);
        }
    }

    fn fields(&mut self, scope: Scope, fields: &[FieldDescriptorProto], ranges: usize) {
        self.steps += fields.len() * ranges / SEARCHED_PER_STEP;
        self.steps += scope.copy_steps(fields.len());
        for field in fields {
            let scope = scope.with(field.name());
            self.steps += scope.lookup_steps(field.type_name());
            self.steps += scope.lookup_steps(field.extendee());
            if field.default_value.is_some() && field.type_name.is_some() {
                self.defaults += 1;
            }
        }
    }
}

/// Returns the steps for comparing a schema with another one, however small that is.
pub(crate) fn comparison_steps(pool: &DescriptorPool) -> usize {
    let messages = pool.all_messages().map(|it| 1 + it.fields().len() + it.oneofs().len());
    let enums = pool.all_enums().map(|it| 1 + it.values().len());
    messages.chain(enums).sum::<usize>() + pool.all_extensions().len()
}

/// Returns the longest list that is searched to set a field: a oneof, or a message's extensions.
pub(crate) fn longest_search(pool: &DescriptorPool) -> usize {
    let longest = |message: MessageDescriptor| {
        message.oneofs().map(|it| it.fields().len()).fold(message.extensions().len(), usize::max)
    };
    pool.all_messages().map(longest).max().unwrap_or(0)
}

/// Returns the most that decoding one field can cause: visits to all fields of a message, or the
/// bytes of a default, of which each decoded string keeps a copy.
pub(crate) fn width(pool: &DescriptorPool) -> usize {
    let default_bytes = |field: &FieldDescriptorProto| field.default_value().len();
    let of_message = |message: MessageDescriptor| {
        let fields = message.fields().len() + message.extensions().len();
        message.descriptor_proto().field.iter().map(default_bytes).fold(fields, usize::max)
    };
    let extensions = pool.all_extensions().map(|it| default_bytes(it.field_descriptor_proto()));
    pool.all_messages().map(of_message).chain(extensions).max().unwrap_or(0)
}
