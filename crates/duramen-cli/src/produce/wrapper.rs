//! Warns if the records are an array within an object, as in the answers of many APIs.

use duramen_command::output;

/// The bytes of a member's name that the warning shows.
const NAME_BYTES: usize = 100;

/// What is known about the first value of the input.
#[derive(Default)]
pub(super) struct Wrapper {
    expects_array: bool,
    /// The values at the top that have started, and whether the first one is an object.
    values: u64,
    is_object: bool,
    /// The current member of that object, in quotes.
    name: Vec<u8>,
    is_in_name: bool,
    /// The first member with an array of objects or arrays, and the first with another array.
    with_records: Option<String>,
    with_values: Option<String>,
}

impl Wrapper {
    pub(super) fn new(expects_array: bool) -> Self {
        Self { expects_array, ..Self::default() }
    }

    /// Takes a byte within a string, or its closing quote.
    pub(super) fn push_quoted(&mut self, byte: u8) {
        if self.is_in_name && self.name.len() < NAME_BYTES {
            self.name.push(byte);
        }
    }

    /// Takes any other byte but white space, with the one before it.
    pub(super) fn push(&mut self, depth: u64, last: u8, byte: u8) {
        if depth == 0 {
            self.values += 1;
            self.is_object = self.values == 1 && byte == b'{';
        }
        self.is_in_name = self.is_object && depth == 1 && byte == b'"' && last != b':';
        if self.is_in_name {
            self.name = vec![byte];
        }
        if !self.is_object || last != b'[' || byte == b']' || self.with_records.is_some() {
            return;
        }
        let name = String::from_utf8_lossy(&self.name).into_owned();
        if !matches!(byte, b'{' | b'[') {
            self.with_values.get_or_insert(name);
            return;
        }
        // A large object fails before its end is read.
        if self.expects_array {
            warn(&name);
        }
        self.with_records = Some(name);
    }

    /// Takes the end of the input. Several objects are records, even if they contain arrays.
    pub(super) fn finish(&self) {
        if self.values != 1 {
            return;
        }
        match (&self.with_records, &self.with_values) {
            (Some(name), _) if !self.expects_array => warn(name),
            (None, Some(name)) if self.expects_array => warn(name),
            _ => {}
        }
    }
}

fn warn(name: &str) {
    output::note(&format!(
        "warning: the input is an object with an array in {name}, and the whole object is one \
         record; for a record of each element, select the array first, for example with jq"
    ));
}
