//! A buffer of several pieces, which are sent without joining them.

use std::collections::VecDeque;

use bytes::buf::UninitSlice;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Minimum size of [`Bytes`] that are kept as a separate piece. Copying smaller ones costs less
/// than handling another piece.
pub const UNCOPIED_BYTES_MIN: usize = 4 << 10;

/// A buffer for encoding messages. It copies small parts together and keeps large [`Bytes`] as they
/// are. The concatenated pieces are the encoded message.
#[derive(Debug, Default)]
pub struct Rope {
    pieces: VecDeque<Bytes>,
    /// Data after the last piece.
    tail: BytesMut,
    /// Total length of `pieces`.
    bytes: usize,
}

impl Rope {
    /// Returns the length in bytes, over all pieces.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes + self.tail.len()
    }

    /// Returns whether the buffer is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Removes all bytes.
    pub fn clear(&mut self) {
        self.advance(self.len());
    }

    /// Removes and returns the first piece.
    pub fn pop(&mut self) -> Option<Bytes> {
        if self.pieces.is_empty() {
            self.cut();
        }
        let piece = self.pieces.pop_front()?;
        self.bytes -= piece.len();
        Some(piece)
    }

    fn cut(&mut self) {
        if !self.tail.is_empty() {
            self.push(self.tail.len());
        }
    }

    fn push(&mut self, len: usize) {
        let piece = self.tail.split_to(len).freeze();
        self.bytes += piece.len();
        self.pieces.push_back(piece);
    }
}

impl Buf for Rope {
    fn remaining(&self) -> usize {
        self.len()
    }

    fn chunk(&self) -> &[u8] {
        match self.pieces.front() {
            Some(piece) => piece,
            None => &self.tail,
        }
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(piece) = self.pieces.front_mut() {
            let passed = count.min(piece.len());
            piece.advance(passed);
            self.bytes -= passed;
            count -= passed;
            if !piece.is_empty() {
                return;
            }
            self.pieces.pop_front();
        }
        self.tail.advance(count);
    }
}

#[expect(unsafe_code, reason = "implementing this trait requires `unsafe`")]
// SAFETY: all memory access goes through `BytesMut`, which upholds the trait's contract.
unsafe impl BufMut for Rope {
    fn remaining_mut(&self) -> usize {
        self.tail.remaining_mut()
    }

    unsafe fn advance_mut(&mut self, count: usize) {
        // SAFETY: the caller has initialized `count` bytes of `chunk_mut`, which belongs to `tail`.
        unsafe { self.tail.advance_mut(count) };
    }

    fn chunk_mut(&mut self) -> &mut UninitSlice {
        self.tail.chunk_mut()
    }

    fn put<T: Buf>(&mut self, mut source: T) {
        let len = source.remaining();
        if len < UNCOPIED_BYTES_MIN {
            return self.tail.put(source);
        }
        self.cut();
        // Does not copy if the source is `Bytes`.
        let piece = source.copy_to_bytes(len);
        self.bytes += piece.len();
        self.pieces.push_back(piece);
    }

    // Encoders write most bytes one at a time.
    #[inline]
    fn put_slice(&mut self, source: &[u8]) {
        self.tail.extend_from_slice(source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_bytes_are_not_copied() {
        let large = Bytes::from(vec![7; UNCOPIED_BYTES_MIN]);
        let small = Bytes::from_static(b"small");
        let mut rope = Rope::default();
        rope.put_u8(1);
        rope.put(small.clone());
        rope.put(large.clone());
        rope.put_slice(b"after");
        rope.put_u32(2);
        assert_eq!(rope.len(), 1 + small.len() + large.len() + 5 + 4);
        let first = rope.pop().unwrap();
        assert_eq!(&first[..], b"\x01small");
        let second = rope.pop().unwrap();
        assert_eq!(second.as_ptr(), large.as_ptr(), "the same memory");
        assert_eq!(second, large);
        assert_eq!(&rope.pop().unwrap()[..], b"after\0\0\0\x02");
        assert!(rope.is_empty());
        assert_eq!(rope.pop(), None);
    }

    #[test]
    fn reader_gets_all_pieces_in_steps_of_any_size() {
        let whole: Vec<u8> = (0..=250).cycle().take(2 * UNCOPIED_BYTES_MIN + 20).collect();
        for step in [1, 10, 491, UNCOPIED_BYTES_MIN, whole.len()] {
            let mut rope = Rope::default();
            let mut parts = Bytes::from(whole.clone());
            for len in [10, UNCOPIED_BYTES_MIN, UNCOPIED_BYTES_MIN, 10] {
                rope.put(parts.split_to(len));
            }
            for expected in whole.chunks(step) {
                let mut read = vec![0; expected.len()];
                rope.copy_to_slice(&mut read);
                assert_eq!(read, expected);
            }
            assert!(rope.is_empty());
        }
    }

    #[test]
    fn consecutive_large_bytes_stay_in_order() {
        let (a, b) = (vec![1; UNCOPIED_BYTES_MIN], vec![2; UNCOPIED_BYTES_MIN + 1]);
        let mut rope = Rope::default();
        rope.put(Bytes::from(a.clone()));
        rope.put(Bytes::from(b.clone()));
        assert_eq!(rope.pop().unwrap(), a);
        assert_eq!(rope.len(), b.len());
        assert_eq!(rope.pop().unwrap(), b);
    }
}
