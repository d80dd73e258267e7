//! Walks encoded values before the codec sees them. The codec allocates what a length says, and has
//! no limit on nesting.

use std::borrow::Cow;

use crate::error::{Condition, Failure};
use crate::limits::{DEPTH_MAX, VALUES_MAX};

const DESCRIBED: u8 = 0;

fn malformed() -> Failure {
    Condition::Decode.because("a value is malformed, too deeply nested, or has too many parts")
}

/// Returns the length of the first value, without looking into it.
pub(crate) fn length(bytes: &[u8]) -> Result<usize, Failure> {
    let (mut rest, mut due) = (bytes, 1_usize);
    while due > 0 {
        match *rest.split_off_first().ok_or_else(malformed)? {
            DESCRIBED => due += 1,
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
pub(super) fn checked(bytes: &[u8], needs_symbols: bool) -> Result<Cow<'_, [u8]>, Failure> {
    let (mut walk, mut rest) = (Walk { values: 0, needs_symbols, patches: Vec::new() }, bytes);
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

struct Walk<'a> {
    values: usize,
    /// Whether keys that are strings become symbols.
    needs_symbols: bool,
    /// Parts of the input, and what replaces each.
    patches: Vec<(&'a [u8], Option<u8>)>,
}

impl<'a> Walk<'a> {
    fn value(&mut self, rest: &mut &'a [u8], depth: usize) -> Option<()> {
        self.count(1).filter(|()| depth <= DEPTH_MAX)?;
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
                        self.patches.push((&inner[..1], Some(string + 2)));
                    }
                    self.value(&mut inner, depth + 1)?;
                }
            }
            0xe0 | 0xf0 => self.array(number(code, &mut inner)?, &mut inner)?,
            _ => return (code < 0xc0).then_some(()),
        }
        inner.is_empty().then_some(())
    }

    /// The codec loses its place in arrays of lists, maps, arrays and described values.
    fn array(&mut self, count: usize, inner: &mut &'a [u8]) -> Option<()> {
        if count == 0 {
            // The codec would take the type of the elements for the start of the next value.
            self.patches.push((std::mem::take(inner), None));
            return Some(());
        }
        self.count(count)?;
        let code = *inner.split_off_first().filter(|code| **code < 0xc0 && **code != 0x45)?;
        (0..count).try_for_each(|_| take(code, inner).map(drop))
    }

    fn count(&mut self, more: usize) -> Option<()> {
        self.values = self.values.checked_add(more).filter(|sum| *sum <= VALUES_MAX)?;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_depths_and_counts_are_checked_before_decoding() {
        let nested = |depth: usize| [[0, 0x44].repeat(depth), vec![0x40]].concat();
        let nulls = |count: usize| {
            [&[0xf0, 0, 0, 0, 5][..], &u32::try_from(count).unwrap().to_be_bytes(), &[0x40]]
                .concat()
        };
        assert!(
            checked(&nested(DEPTH_MAX), false).is_ok()
                && checked(&nulls(VALUES_MAX - 1), false).is_ok()
        );
        let bad: [&[u8]; 6] = [
            &nested(DEPTH_MAX + 1),
            &nulls(VALUES_MAX),
            &[0xb0, 0xff, 0xff, 0xff, 0xff],
            &[0xc0, 2, 2, 0x40],
            &[0xc1, 2, 1, 0x40],
            &[0x40, 0x40],
        ];
        for bytes in bad {
            assert!(checked(bytes, false).is_err(), "{bytes:x?}");
        }
    }

    #[test]
    fn value_after_an_empty_array_is_not_read_as_a_length() {
        let list: Vec<serde_amqp::Value> =
            crate::format::decode(&[0xc0, 10, 2, 0xe0, 2, 0, 0xb3, 0x70, 0, 0, 0, 7]).unwrap();
        assert_eq!(list[1], serde_amqp::Value::Uint(7));
    }
}
