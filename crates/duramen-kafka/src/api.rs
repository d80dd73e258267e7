//! The supported APIs and their versions. This is the only place that decides which versions the
//! listener serves.

use std::ops::RangeInclusive;

macro_rules! apis {
    ($($name:ident = $key:literal, $versions:expr, flexible $flexible:expr;)*) => {
        /// A supported API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[expect(clippy::enum_variant_names, reason = "these are the names of the protocol")]
        pub(crate) enum Api { $($name = $key,)* }

        impl Api {
            /// All supported APIs, ordered by their number.
            pub(crate) const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The number of the API in requests.
            pub(crate) const fn key(self) -> i16 {
                match self { $(Self::$name => $key,)* }
            }

            /// The versions that the listener serves.
            pub(crate) const fn versions(self) -> RangeInclusive<i16> {
                match self { $(Self::$name => $versions,)* }
            }

            /// The first flexible version; see [`crate::format`].
            const fn flexible_from(self) -> i16 {
                match self { $(Self::$name => $flexible,)* }
            }

            /// The name in Kafka's documentation.
            pub(crate) const fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }
        }
    };
}

/// No version is flexible.
const NONE: i16 = i16::MAX;

apis! {
    Produce = 0, 3..=13, flexible 9;
    Fetch = 1, 4..=17, flexible 12;
    ListOffsets = 2, 1..=10, flexible 6;
    Metadata = 3, 0..=13, flexible 9;
    OffsetCommit = 8, 2..=9, flexible 8;
    OffsetFetch = 9, 1..=9, flexible 6;
    FindCoordinator = 10, 0..=6, flexible 3;
    JoinGroup = 11, 0..=9, flexible 6;
    Heartbeat = 12, 0..=4, flexible 4;
    LeaveGroup = 13, 0..=5, flexible 4;
    SyncGroup = 14, 0..=5, flexible 4;
    DescribeGroups = 15, 0..=6, flexible 5;
    ListGroups = 16, 0..=5, flexible 3;
    SaslHandshake = 17, 0..=1, flexible NONE;
    ApiVersions = 18, 0..=4, flexible 3;
    CreateTopics = 19, 2..=7, flexible 5;
    DeleteTopics = 20, 1..=6, flexible 4;
    DeleteRecords = 21, 0..=2, flexible 2;
    InitProducerId = 22, 0..=5, flexible 2;
    OffsetForLeaderEpoch = 23, 2..=4, flexible 4;
    AddPartitionsToTxn = 24, 0..=3, flexible 3;
    AddOffsetsToTxn = 25, 0..=4, flexible 3;
    EndTxn = 26, 0..=5, flexible 3;
    TxnOffsetCommit = 28, 0..=5, flexible 3;
    DescribeAcls = 29, 1..=3, flexible 2;
    CreateAcls = 30, 1..=3, flexible 2;
    DeleteAcls = 31, 1..=3, flexible 2;
    DescribeConfigs = 32, 1..=4, flexible 4;
    AlterConfigs = 33, 0..=2, flexible 2;
    AlterReplicaLogDirs = 34, 1..=2, flexible 2;
    DescribeLogDirs = 35, 1..=4, flexible 2;
    SaslAuthenticate = 36, 0..=2, flexible 2;
    CreatePartitions = 37, 0..=3, flexible 2;
    DeleteGroups = 42, 0..=2, flexible 2;
    ElectLeaders = 43, 0..=2, flexible 2;
    IncrementalAlterConfigs = 44, 0..=1, flexible 1;
    AlterPartitionReassignments = 45, 0..=1, flexible 0;
    ListPartitionReassignments = 46, 0..=0, flexible 0;
    OffsetDelete = 47, 0..=0, flexible NONE;
    DescribeClientQuotas = 48, 0..=1, flexible 1;
    AlterClientQuotas = 49, 0..=1, flexible 1;
    DescribeUserScramCredentials = 50, 0..=0, flexible 0;
    AlterUserScramCredentials = 51, 0..=0, flexible 0;
    DescribeCluster = 60, 0..=2, flexible 0;
    DescribeProducers = 61, 0..=0, flexible 0;
    DescribeTransactions = 65, 0..=0, flexible 0;
    ListTransactions = 66, 0..=1, flexible 0;
    ConsumerGroupHeartbeat = 68, 0..=1, flexible 0;
    ConsumerGroupDescribe = 69, 0..=1, flexible 0;
    DescribeTopicPartitions = 75, 0..=0, flexible 0;
    ShareGroupHeartbeat = 76, 1..=1, flexible 0;
    ShareGroupDescribe = 77, 1..=1, flexible 0;
    ShareFetch = 78, 1..=2, flexible 0;
    ShareAcknowledge = 79, 1..=2, flexible 0;
    DescribeShareGroupOffsets = 90, 0..=1, flexible 0;
    AlterShareGroupOffsets = 91, 0..=0, flexible 0;
}

impl Api {
    /// Finds an API by its number.
    pub(crate) fn from_key(key: i16) -> Option<Self> {
        Self::ALL.iter().copied().find(|api| api.key() == key)
    }

    /// Whether a version has the flexible encoding.
    pub(crate) const fn is_flexible(self, version: i16) -> bool {
        version >= self.flexible_from()
    }

    /// The lowest version that clients see. For `Produce`, this is 0, although the listener
    /// supports only 3 and higher. Kafka 4 does the same, because librdkafka before 2.8 would
    /// otherwise disable compression and idempotence (KAFKA-18659).
    pub(crate) const fn advertised_min(self) -> i16 {
        match self {
            Self::Produce => 0,
            _ => *self.versions().start(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documentation_lists_all_apis_and_versions() {
        let page = include_str!("../../../docs/use/kafka.md");
        let (_, table) = page.split_once("| API | versions |\n|---|---|\n").unwrap();
        let mut expected = String::new();
        for api in Api::ALL {
            let (first, last) = api.versions().into_inner();
            let versions =
                if first == last { first.to_string() } else { format!("{first} to {last}") };
            expected.push_str(&format!("| {} | {versions} |\n", api.name()));
        }
        assert_eq!(table, expected);
    }

    #[test]
    fn apis_are_found_by_their_number() {
        for api in Api::ALL {
            assert_eq!(Api::from_key(api.key()), Some(*api));
        }
        assert_eq!(Api::from_key(4), None, "only nodes of Kafka use it");
        assert!(Api::ALL.is_sorted());
    }
}
