//! Measures JSON before it is parsed, because a tree can need 150 times the memory of its text.

/// The memory of a list or an object that is not empty. Each has room for a few values.
const CONTAINER_BYTES: usize = 400;

/// The memory of each further value, with its key.
const VALUE_BYTES: usize = 100;

/// The structure of a text that may be JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JsonSize {
    /// The number of lists and objects.
    pub containers: usize,
    /// The number of commas between values.
    pub commas: usize,
}

impl JsonSize {
    /// Counts the brackets and commas outside the strings of a text.
    #[must_use]
    pub fn of(text: &[u8]) -> Self {
        let (mut size, mut is_quoted, mut bytes) = (Self::default(), false, text.iter());
        while let Some(byte) = bytes.next() {
            match byte {
                b'"' => is_quoted = !is_quoted,
                b'\\' if is_quoted => _ = bytes.next(),
                b'[' | b'{' if !is_quoted => size.containers += 1,
                b',' if !is_quoted => size.commas += 1,
                _ => {}
            }
        }
        size
    }

    /// Estimates the memory of the tree, without the contents of its strings.
    #[must_use]
    pub const fn tree_bytes(self) -> usize {
        self.containers * CONTAINER_BYTES + self.commas * VALUE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_structure_outside_strings_is_counted() {
        let size = JsonSize::of(br#"{"a,[": [[], "\",{", "\\"], "b": {}}"#);
        assert_eq!(size, JsonSize { containers: 4, commas: 3 });
    }
}
