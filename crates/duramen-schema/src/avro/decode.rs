//! Converts Avro's binary encoding to JSON text.
//!
//! A union is shown as its value, and bytes as a string with one character per byte.
//! Every value adds to the output, so its limit also bounds the time.

use serde::Serialize;

use super::{Shape, Type, TypeIndex, Types};
use crate::budget::Budget;
use crate::limits::{DECODED_BYTES_MAX, VALUE_DEPTH_MAX};
use crate::value::Form;

/// Output that every payload may have, and further output per byte of the payload. A byte can stand
/// for a field with a long name.
const OUTPUT_BYTES: usize = 16 << 10;
const OUTPUT_PER_BYTE: usize = 128;

/// The memory of a type, a field or a symbol without its name.
const PART_BYTES: usize = 160;

#[derive(Debug)]
pub(crate) struct AvroDecoder {
    pub(crate) types: Types,
    /// The fields of each type, in the order of the encoding.
    fields: Vec<Vec<(String, TypeIndex)>>,
}

struct Decoding<'a> {
    decoder: &'a AvroDecoder,
    input: &'a [u8],
    output: Vec<u8>,
    output_max: usize,
    /// `None` if the output is not needed. It then only counts the work, with a byte for each value.
    form: Option<Form>,
    /// The size of the output that was not needed.
    discarded: usize,
    budget: &'a mut Budget,
}

impl AvroDecoder {
    pub(crate) fn new(types: Types) -> Self {
        let ordered = |kind: &Type| {
            let Type::Named(named) = kind else { return Vec::new() };
            let Shape::Record(fields) = &named.shape else { return Vec::new() };
            let mut fields: Vec<_> = fields.iter().collect();
            fields.sort_by_key(|(_, field)| field.position);
            fields.into_iter().map(|(name, field)| (name.clone(), field.kind)).collect()
        };
        Self { fields: types.table.iter().map(ordered).collect(), types }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let name_bytes = |name: &String| PART_BYTES + 2 * name.len();
        let mut bytes = self.types.table.len() * PART_BYTES;
        for kind in &self.types.table {
            if let Type::Union(branches) = kind {
                bytes += size_of_val(&branches[..]);
            }
            let Type::Named(named) = kind else { continue };
            bytes += named.aliases.iter().chain([&named.name]).map(name_bytes).sum::<usize>();
            bytes += match &named.shape {
                Shape::Record(fields) => {
                    let aliases = fields.values().flat_map(|it| &it.aliases);
                    fields.keys().chain(aliases).map(name_bytes).sum()
                }
                Shape::Enum { ordered, .. } => ordered.iter().map(name_bytes).sum(),
                Shape::Fixed(_) => 0,
            };
        }
        bytes
    }

    pub(crate) fn decode(&self, input: &[u8], form: Form) -> Option<String> {
        let output_max = input.len().saturating_mul(OUTPUT_PER_BYTE).saturating_add(OUTPUT_BYTES);
        let output_max = output_max.min(DECODED_BYTES_MAX);
        let mut decoding = Decoding {
            decoder: self,
            input,
            output: Vec::new(),
            output_max,
            form: Some(form),
            discarded: 0,
            budget: &mut Budget::of(2 * DECODED_BYTES_MAX),
        };
        decoding.value(self.types.root, 0)?;
        let is_whole = decoding.input.is_empty() && decoding.output.len() <= output_max;
        String::from_utf8(decoding.output).ok().filter(|_| is_whole)
    }

    /// Whether the input is one value of the schema.
    pub(crate) fn fits(&self, input: &[u8], budget: &mut Budget) -> bool {
        let output_max = input.len().saturating_mul(8).saturating_add(OUTPUT_BYTES);
        let mut decoding = Decoding {
            decoder: self,
            input,
            output: Vec::new(),
            output_max,
            form: None,
            discarded: 0,
            budget,
        };
        decoding.value(self.types.root, 0).is_some() && decoding.input.is_empty()
    }
}

impl<'a> Decoding<'a> {
    fn value(&mut self, kind: TypeIndex, depth: usize) -> Option<()> {
        let start = self.output.len();
        self.underlying(kind, depth)?;
        if self.form == Some(Form::Readable)
            && let Some(logical) = self.decoder.types.logical.get(&kind)
            && let Some(text) = logical.show(&self.output[start..])
        {
            self.output.splice(start.., text.bytes());
        }
        Some(())
    }

    fn underlying(&mut self, kind: TypeIndex, depth: usize) -> Option<()> {
        self.budget.spend(1).ok()?;
        if self.form.is_none() {
            self.discarded += self.output.len();
            self.output.clear();
        }
        if depth > VALUE_DEPTH_MAX || self.discarded + self.output.len() > self.output_max {
            return None;
        }
        let decoder = self.decoder;
        match decoder.types.table.get(kind)? {
            Type::Primitive(name) => self.primitive(name),
            Type::Union(branches) => {
                let branch = branches.get(self.size()?)?;
                self.value(*branch, depth + 1)
            }
            Type::Array(item) => self.blocks(*b"[]", |it| it.value(*item, depth + 1)),
            Type::Map(item) => self.blocks(*b"{}", |it| {
                it.primitive("string")?;
                it.output.push(b':');
                it.value(*item, depth + 1)
            }),
            Type::Named(named) => match &named.shape {
                Shape::Record(_) => self.record(decoder.fields.get(kind)?, depth),
                Shape::Enum { ordered, .. } => {
                    let symbol = ordered.get(self.size()?)?;
                    self.write(symbol)
                }
                Shape::Fixed(size) => self.bytes(usize::try_from(*size).ok()?),
            },
        }
    }

    fn record(&mut self, fields: &[(String, TypeIndex)], depth: usize) -> Option<()> {
        self.output.push(b'{');
        for (position, (name, kind)) in fields.iter().enumerate() {
            self.output.extend((position > 0).then_some(b','));
            self.write(name)?;
            self.output.push(b':');
            self.value(*kind, depth + 1)?;
        }
        self.output.push(b'}');
        Some(())
    }

    /// Reads the items of an array or a map. A negative count is followed by the size of its block.
    fn blocks(
        &mut self,
        [open, close]: [u8; 2],
        item: impl Fn(&mut Self) -> Option<()>,
    ) -> Option<()> {
        self.output.push(open);
        let mut separator = None;
        loop {
            let count = self.long()?;
            if count == 0 {
                self.output.push(close);
                return Some(());
            }
            if count < 0 {
                self.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                self.output.extend(separator.replace(b','));
                item(self)?;
            }
        }
    }

    fn primitive(&mut self, name: &str) -> Option<()> {
        match name {
            "null" => self.write(&()),
            "boolean" => match self.take(1)? {
                [byte @ (0 | 1)] => self.write(&(*byte == 1)),
                _ => None,
            },
            "int" if self.form.is_none() => {
                let number = i32::try_from(self.long()?).ok()?;
                self.write(&number)
            }
            "int" | "long" => {
                let number = self.long()?;
                self.write(&number)
            }
            "float" => match f32::from_le_bytes(self.take(4)?.try_into().ok()?) {
                number if number.is_finite() => self.write(&number),
                number => self.write(&number.to_string()),
            },
            "double" => match f64::from_le_bytes(self.take(8)?.try_into().ok()?) {
                number if number.is_finite() => self.write(&number),
                number => self.write(&number.to_string()),
            },
            "bytes" => {
                let size = self.size()?;
                self.bytes(size)
            }
            _ => {
                let size = self.size()?;
                let text = str::from_utf8(self.take(size)?).ok()?;
                self.write(&text)
            }
        }
    }

    fn bytes(&mut self, size: usize) -> Option<()> {
        let text: String = self.take(size)?.iter().copied().map(char::from).collect();
        self.write(&text)
    }

    fn write(&mut self, value: &impl Serialize) -> Option<()> {
        if self.form.is_none() {
            self.output.push(0);
            return Some(());
        }
        serde_json::to_writer(&mut self.output, value).ok()
    }

    fn take(&mut self, size: usize) -> Option<&'a [u8]> {
        self.input.split_off(..size).filter(|_| size <= self.output_max)
    }

    fn size(&mut self) -> Option<usize> {
        usize::try_from(self.long()?).ok()
    }

    /// Reads a variable-length zigzag number.
    fn long(&mut self) -> Option<i64> {
        let mut raw = 0_u64;
        for shift in (0..64).step_by(7) {
            let byte = *self.input.split_off_first()?;
            raw |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some((raw >> 1).cast_signed() ^ -(raw & 1).cast_signed());
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(schema: &str, payload: &[u8]) -> Option<String> {
        let types = Types::parse([schema].into_iter(), &mut Budget::new()).unwrap();
        AvroDecoder::new(types).decode(payload, Form::Underlying)
    }

    const ALL: &str = r#"{"type":"record","name":"R","fields":[
        {"name":"z","type":"long"}, {"name":"u","type":["null","string"]},
        {"name":"e","type":{"type":"enum","name":"E","symbols":["B","A"]}},
        {"name":"m","type":{"type":"map","values":{"type":"array","items":"boolean"}}},
        {"name":"f","type":{"type":"fixed","name":"F","size":2}}, {"name":"d","type":"float"}]}"#;
    const PAYLOAD: &[u8] =
        b"\x82\x80\x80\x80\x80\x80\x80\x20\x02\x02\"\x00\x02\x02k\x03\x04\x01\x00\x00\x00\x00\xff\0\0\xc0\x3f";

    #[test]
    fn fields_and_symbols_are_decoded_in_the_order_of_the_schema() {
        let expected = r#"{"z":9007199254740993,"u":"\"","e":"B","m":{"k":[true,false]},"f":"\u0000ÿ","d":1.5}"#;
        assert_eq!(decode(ALL, PAYLOAD).unwrap(), expected);
        assert_eq!(decode(ALL, &[PAYLOAD, b"x"].concat()), None);
    }

    #[test]
    fn any_change_of_a_payload_gives_valid_json_or_nothing() {
        for (at, byte) in (0..PAYLOAD.len()).flat_map(|at| [0, 1, 2, 0x7f, 0xff].map(|it| (at, it)))
        {
            assert_eq!(decode(ALL, &PAYLOAD[..at]), None);
            let mut changed = PAYLOAD.to_vec();
            changed[at] = byte;
            if let Some(text) = decode(ALL, &changed) {
                serde_json::from_str::<serde_json::Value>(&text).unwrap();
            }
        }
    }

    #[test]
    fn decoded_value_is_limited_in_depth_and_size() {
        let list = r#"{"type":"record","name":"R","fields":[{"name":"a","type":["null","R"]}]}"#;
        let nested = |records| decode(list, &[vec![2; records - 1], vec![0]].concat());
        assert!(nested(VALUE_DEPTH_MAX / 2).is_some() && nested(VALUE_DEPTH_MAX / 2 + 1).is_none());
        let nulls = b"\xfe\xff\xff\xff\xff\xff\xff\xff\xff\x01\x00";
        assert_eq!(decode(r#"{"type":"array","items":"null"}"#, nulls), None);
        let fixed = |size: usize| {
            decode(&format!(r#"{{"type":"fixed","name":"F","size":{size}}}"#), &vec![b'x'; size])
        };
        assert!(fixed(DECODED_BYTES_MAX - 2).is_some() && fixed(DECODED_BYTES_MAX - 1).is_none());
    }
}
