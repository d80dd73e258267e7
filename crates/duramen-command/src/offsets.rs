//! The offsets at which a command starts and stops reading, and their check against a topic.

use std::collections::BTreeMap;

use duramen_client::{PartitionId, PartitionOffsets};

use crate::error::CliError;

/// The partitions that an error lists.
const LISTED_PARTITIONS: usize = 8;

/// The value of an option such as `--from-offset`: `10`, `0:10,2:35`, or both as `10,2:35`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Offsets {
    /// The offset of the partitions that are not named.
    pub others: Option<u64>,
    /// The offsets of single partitions.
    pub named: BTreeMap<u32, u64>,
}

impl Offsets {
    /// Parses the value of an option.
    pub fn parse(text: &str) -> Result<Self, String> {
        let invalid = |_| "must be an offset, or PARTITION:OFFSET as in 0:10,2:35".to_owned();
        let mut offsets = Self::default();
        for part in text.split(',').map(str::trim) {
            let Some((partition, offset)) = part.split_once(':') else {
                if offsets.others.replace(part.parse().map_err(invalid)?).is_some() {
                    return Err("has two offsets without a partition; write 0:10,1:35".to_owned());
                }
                continue;
            };
            let partition = partition.parse().map_err(invalid)?;
            if offsets.named.insert(partition, offset.parse().map_err(invalid)?).is_some() {
                return Err(format!("names partition {partition} twice"));
            }
        }
        Ok(offsets)
    }

    /// Uses one offset, or none, for all partitions.
    pub const fn all(offset: Option<u64>) -> Self {
        Self { others: offset, named: BTreeMap::new() }
    }

    /// Returns the offset of a partition.
    pub fn of(&self, partition: u32) -> Option<u64> {
        self.named.get(&partition).copied().or(self.others)
    }
}

/// The offsets that the selected partitions of a topic have.
#[derive(Debug)]
pub struct Stored<'a> {
    topic: &'a str,
    /// The first offset, and the one after the last record.
    bounds: BTreeMap<u32, (u64, u64)>,
}

impl<'a> Stored<'a> {
    /// Takes the answer of `list_offsets`.
    pub fn new(topic: &'a str, found: &BTreeMap<PartitionId, PartitionOffsets>) -> Self {
        let bounds = found
            .iter()
            .map(|(id, it)| (id.get(), (it.log_start_offset.get(), it.high_watermark.get())));
        Self { topic, bounds: bounds.collect() }
    }

    /// Rejects a range that no record can be in. A range that starts at the end of a partition is
    /// valid, because a repeated job may have nothing to do.
    pub fn check_range(&self, from: &Offsets, to: &Offsets) -> Result<(), CliError> {
        for partition in from.named.keys().chain(to.named.keys()) {
            if !self.bounds.contains_key(partition) {
                return Err(CliError::Usage(format!(
                    "partition {partition} has an offset, but is not read; {}",
                    self.describe(self.bounds.keys().copied())
                )));
            }
        }
        for &partition in self.bounds.keys() {
            if let (Some(start), Some(end)) = (from.of(partition), to.of(partition))
                && end < start
            {
                return Err(CliError::Usage(format!(
                    "--to-offset {end} is before --from-offset {start}; {}",
                    self.describe([partition].into_iter())
                )));
            }
        }
        self.check(from, "the start is after the last record", |start, (_, end)| start <= end)?;
        // An empty range needs no record.
        if self.bounds.keys().all(|it| from.of(*it) == to.of(*it)) {
            return Ok(());
        }
        self.check(to, "the end is before the first record", |end, (first, _)| end >= first)
    }

    /// Rejects a start whose record was deleted in any partition, unless its range is empty.
    pub fn check_retained(&self, from: &Offsets, to: &Offsets) -> Result<(), CliError> {
        for (&partition, &(first, _)) in &self.bounds {
            if let Some(start) = from.of(partition)
                && start < first
                && to.of(partition) != Some(start)
            {
                return Err(self.error("the first records were deleted", start, &[partition]));
            }
        }
        Ok(())
    }

    /// A partition's own offset must be valid in it. One for several must be valid in one of them.
    fn check(
        &self,
        offsets: &Offsets,
        problem: &str,
        is_valid: fn(u64, (u64, u64)) -> bool,
    ) -> Result<(), CliError> {
        let mut others = Vec::new();
        for (&partition, &bounds) in &self.bounds {
            match offsets.named.get(&partition) {
                Some(&offset) if !is_valid(offset, bounds) => {
                    return Err(self.error(problem, offset, &[partition]));
                }
                Some(_) => {}
                None => others.push(partition),
            }
        }
        if let Some(offset) = offsets.others
            && !others.is_empty()
            && !others.iter().any(|partition| is_valid(offset, self.bounds[partition]))
        {
            return Err(self.error(problem, offset, &others));
        }
        Ok(())
    }

    fn error(&self, problem: &str, offset: u64, partitions: &[u32]) -> CliError {
        let valid = self.describe(partitions.iter().copied());
        CliError::Failed(format!("offset {offset} is out of range: {problem}; {valid}"))
    }

    fn describe(&self, partitions: impl ExactSizeIterator<Item = u32>) -> String {
        let omitted = partitions.len().saturating_sub(LISTED_PARTITIONS);
        let mut parts = Vec::new();
        for partition in partitions.take(LISTED_PARTITIONS) {
            let (first, end) = self.bounds[&partition];
            parts.push(format!("from {first} to before {end} in partition {partition}"));
        }
        if omitted > 0 {
            parts.push(format!("and `duramen topic describe` shows {omitted} more"));
        }
        format!("{} has offsets {}", self.topic, parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_for_all_partitions_or_for_named_ones() {
        let offsets = Offsets::parse("2:35, 10").unwrap();
        assert_eq!([0, 2].map(|it| offsets.of(it)), [Some(10), Some(35)]);
        assert_eq!(Offsets::parse("2:35").unwrap().of(0), None);
        for text in ["", "1,000", "0:1,0:2", "-1", "0:", "a:1", "4294967296:1", "0:1:2"] {
            assert!(Offsets::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn range_must_be_possible_in_one_of_its_partitions() {
        let stored = Stored { topic: "t", bounds: [(0, (5, 20)), (1, (8, 10))].into() };
        let parse = |text: &str| Offsets::parse(text).unwrap_or_default();
        let check = |from, to| stored.check_range(&parse(from), &parse(to));
        for (from, to) in [("", ""), ("20", ""), ("9", "9"), ("", "5"), ("0:15,1:9", "99")] {
            assert!(check(from, to).is_ok(), "{from} to {to}");
        }
        for (from, to) in [
            ("21", ""),
            ("10", "9"),
            ("", "4"),
            ("1:11", ""),
            ("15,0:6", ""),
            ("", "1:7"),
            ("2:0", ""),
        ] {
            let error = check(from, to).unwrap_err().to_string();
            assert!(error.contains("t has offsets from "), "{from} to {to}: {error}");
        }
        assert!(stored.check_retained(&parse("7"), &parse("")).is_err());
        assert!(stored.check_retained(&parse("7,1:8"), &parse("")).is_ok());
    }

    #[test]
    fn error_lists_a_limited_number_of_partitions() {
        let stored = Stored { topic: "t", bounds: (0..100).map(|it| (it, (0, 1))).collect() };
        let error = stored.check_range(&Offsets::all(Some(2)), &Offsets::default()).unwrap_err();
        assert!(
            error.to_string().ends_with("partition 7, and `duramen topic describe` shows 92 more")
        );
    }
}
