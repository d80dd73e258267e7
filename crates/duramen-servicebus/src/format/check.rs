//! Walks encoded values before the codec sees them. The codec allocates what a length says, and has
//! no limit on nesting.

use std::borrow::Cow;

use crate::error::{Condition, Failure};
use crate::limits::{DEPTH_MAX, EMPTY_ELEMENTS_MAX, VALUE_BYTES};

const DESCRIBED: u8 = 0;

/// Counts and limits what is decoded of one frame, message or request.
pub(crate) struct Budget {
    values_max: usize,
    values: usize,
    bytes: usize,
}

impl Budget {
    pub(crate) const fn new(values_max: usize) -> Self {
        Self { values_max, values: 0, bytes: 0 }
    }

    /// Returns an upper bound of the memory that the values take.
    pub(crate) const fn memory_bytes(&self) -> usize {
        self.values * VALUE_BYTES + self.bytes
    }

    pub(crate) fn count(&mut self, values: usize) -> Result<(), Failure> {
        if values > self.values_max - self.values {
            return Err(malformed());
        }
        self.values += values;
        Ok(())
    }
}

fn malformed() -> Failure {
    Condition::Decode.because("a value is malformed, too deeply nested, or has too many parts")
}

/// Returns the length of the first value, without looking into it.
pub(crate) fn length(bytes: &[u8]) -> Result<usize, Failure> {
    let (mut rest, mut due) = (bytes, 1_usize);
    let mut levels = 0;
    while due > 0 {
        match *rest.split_off_first().ok_or_else(malformed)? {
            DESCRIBED if levels == DEPTH_MAX => return Err(malformed()),
            DESCRIBED => {
                levels += 1;
                due += 1;
            }
            code => {
                take(code, &mut rest).ok_or_else(malformed)?;
                due -= 1;
            }
        }
    }
    Ok(bytes.len() - rest.len())
}

/// Returns the type code of a value, and what follows its size.
pub(crate) fn content(mut value: &[u8]) -> Option<(u8, &[u8])> {
    let code = *value.split_off_first()?;
    Some((code, take(code, &mut value)?))
}

/// Checks that the bytes are one value within the limits, and returns them as the codec needs them.
pub(super) fn checked<'a>(
    bytes: &'a [u8],
    needs_symbols: bool,
    budget: &mut Budget,
) -> Result<Cow<'a, [u8]>, Failure> {
    budget.bytes += bytes.len();
    let mut walk = Walk { budget, empty_elements: 0, needs_symbols, patches: Vec::new() };
    let mut rest = bytes;
    walk.value(&mut rest, 0).filter(|()| rest.is_empty()).ok_or_else(malformed)?;
    if walk.patches.is_empty() {
        return Ok(bytes.into());
    }
    let (mut out, mut next) = (Vec::with_capacity(bytes.len()), 0);
    for (part, instead) in walk.patches {
        let start = part.as_ptr().addr() - bytes.as_ptr().addr();
        out.extend(&bytes[next..start]);
        out.extend(instead);
        next = start + part.len();
    }
    out.extend(&bytes[next..]);
    Ok(out.into())
}

/// Takes the content of a value. The upper half of its code says how its size is given.
fn take<'a>(code: u8, rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let size = match code >> 4 {
        0x4 => 0,
        width @ 0x5..=0x9 => 1 << (width - 5),
        0xa..=0xf => number(code, rest)?,
        _ => return None,
    };
    rest.split_off(..size)
}

fn number(code: u8, rest: &mut &[u8]) -> Option<usize> {
    let bytes = rest.split_off(..if code & 0x10 == 0 { 1 } else { 4 })?;
    Some(bytes.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
}

struct Walk<'a, 'b> {
    budget: &'b mut Budget,
    empty_elements: usize,
    /// Whether keys that are strings become symbols.
    needs_symbols: bool,
    /// Parts of the input, and what replaces each.
    patches: Vec<(&'a [u8], Vec<u8>)>,
}

impl<'a> Walk<'a, '_> {
    fn value(&mut self, rest: &mut &'a [u8], depth: usize) -> Option<()> {
        self.budget.count(1).ok().filter(|()| depth <= DEPTH_MAX)?;
        let start = *rest;
        let code = *rest.split_off_first()?;
        if code == DESCRIBED {
            // A number or a symbol.
            let descriptor = *rest
                .split_off_first()
                .filter(|it| matches!(it, 0x44 | 0x53 | 0x80 | 0xa3 | 0xb3))?;
            take(descriptor, rest)?;
            return self.value(rest, depth + 1);
        }
        let mut inner = take(code, rest)?;
        match code {
            0xc0 | 0xd0 | 0xc1 | 0xd1 => {
                let count =
                    number(code, &mut inner).filter(|count| code & 1 == 0 || count % 2 == 0)?;
                for place in 0..count {
                    if let [string @ (0xa1 | 0xb1), ..] = inner
                        && self.needs_symbols
                        && code & 1 == 1
                        && place % 2 == 0
                    {
                        self.patches.push((&inner[..1], vec![string + 2]));
                    }
                    self.value(&mut inner, depth + 1)?;
                }
            }
            0xe0 | 0xf0 => {
                let whole = &start[..start.len() - rest.len()];
                self.array(whole, number(code, &mut inner)?, &mut inner)?;
            }
            _ => return (code < 0xc0).then_some(()),
        }
        inner.is_empty().then_some(())
    }

    /// The codec loses its place in arrays of lists, maps, arrays and described values.
    fn array(&mut self, whole: &'a [u8], count: usize, inner: &mut &'a [u8]) -> Option<()> {
        if count == 0 {
            // The codec would take the type of the elements for the start of the next value.
            self.patches.push((std::mem::take(inner), Vec::new()));
            return Some(());
        }
        self.budget.count(count).ok()?;
        let code = *inner.split_off_first().filter(|code| **code < 0xc0 && **code != 0x45)?;
        if code >> 4 == 0x4 {
            self.empty_elements += count;
            if self.empty_elements > EMPTY_ELEMENTS_MAX {
                return None;
            }
            self.patches.push((whole, widened(code, count)?));
        }
        (0..count).try_for_each(|_| take(code, inner).map(drop))
    }
}

/// Encodes an array of elements without a size with a byte for each, which the codec needs.
fn widened(code: u8, count: usize) -> Option<Vec<u8>> {
    let (container, constructor, element): (u8, &[u8], u8) = match code {
        // Null has no wider encoding, so these become a list.
        0x40 => (0xd0, &[], 0x40),
        0x41 => (0xf0, &[0x56], 1),
        0x42 => (0xf0, &[0x56], 0),
        0x43 => (0xf0, &[0x52], 0),
        0x44 => (0xf0, &[0x53], 0),
        _ => return None,
    };
    let mut out = vec![container];
    out.extend(u32::try_from(4 + constructor.len() + count).ok()?.to_be_bytes());
    out.extend(u32::try_from(count).ok()?.to_be_bytes());
    out.extend(constructor);
    out.resize(out.len() + count, element);
    Some(out)
}

#[cfg(test)]
mod tests {
    use serde_amqp::Value;

    use super::*;
    use crate::format::{decode, encode};
    use crate::limits::VALUES_MAX;

    fn is_valid(bytes: &[u8]) -> bool {
        checked(bytes, false, &mut Budget::new(VALUES_MAX)).is_ok()
    }

    #[test]
    fn arrays_of_elements_without_a_size_are_decoded() {
        let read = |bytes: &[u8]| decode::<Value>(bytes, &mut Budget::new(VALUES_MAX)).unwrap();
        let array = |element: Value| Value::Array(vec![element; 10].into());
        for (code, expected) in [
            (0x40, Value::List(vec![Value::Null; 10])),
            (0x41, array(Value::Bool(true))),
            (0x42, array(Value::Bool(false))),
            (0x43, array(Value::Uint(0))),
            (0x44, array(Value::Ulong(0))),
        ] {
            let list = read(&[0xc0, 7, 2, 0xe0, 2, 10, code, 0x52, 7]);
            assert_eq!(list, Value::List(vec![expected, Value::Uint(7)]));
            assert_eq!(read(&encode(&list)), list);
        }
    }

    #[test]
    fn lengths_depths_and_counts_are_checked_before_decoding() {
        let nested = |depth: usize| [[0, 0x44].repeat(depth), vec![0x40]].concat();
        let nulls = |count: usize| {
            [&[0xf0, 0, 0, 0, 5][..], &u32::try_from(count).unwrap().to_be_bytes(), &[0x40]]
                .concat()
        };
        let list = |count: usize| encode(&vec![Value::Null; count]).to_vec();
        for bytes in [nested(DEPTH_MAX), nulls(EMPTY_ELEMENTS_MAX), list(VALUES_MAX - 1)] {
            assert!(is_valid(&bytes));
        }
        let bad: [&[u8]; 7] = [
            &nested(DEPTH_MAX + 1),
            &nulls(EMPTY_ELEMENTS_MAX + 1),
            &list(VALUES_MAX),
            &[0xb0, 0xff, 0xff, 0xff, 0xff],
            &[0xc0, 2, 2, 0x40],
            &[0xc1, 2, 1, 0x40],
            &[0x40, 0x40],
        ];
        for bytes in bad {
            assert!(!is_valid(bytes), "{bytes:x?}");
        }
    }

    #[test]
    fn value_after_an_empty_array_is_not_read_as_a_length() {
        let list: Vec<Value> = decode(
            &[0xc0, 10, 2, 0xe0, 2, 0, 0xb3, 0x70, 0, 0, 0, 7],
            &mut Budget::new(VALUES_MAX),
        )
        .unwrap();
        assert_eq!(list[1], Value::Uint(7));
    }
}
