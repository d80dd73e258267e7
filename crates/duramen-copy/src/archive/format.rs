//! The manifest of a backup and the names of its files; see `docs/internals/format/backup.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use duramen_auth::Change;
use duramen_broker::TierList;
use duramen_record::{Batch, split_batches};
use duramen_types::TopicId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const MANIFESTS: &str = "manifests";
pub(crate) const BATCHES: &str = "batches";
pub(crate) const LEDGERS: &str = "ledgers";
pub(crate) const SECURITY: &str = "security";

const MAGIC: &str = "duramen-backup 1 ";

/// Starts a manifest that names objects of a tier. Earlier versions reject it.
const MAGIC_WITH_OBJECTS: &str = "duramen-backup 2 ";

/// Everything that one backup consists of.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// 32 random hexadecimal digits.
    pub(crate) id: String,
    pub(crate) cluster: String,
    /// Milliseconds since 1970.
    pub(crate) time: i64,
    pub(crate) producer_id_end: u64,
    pub(crate) topics: Vec<SavedTopic>,
    pub(crate) queues: Vec<SavedQueue>,
    /// The files with users, API keys, ACLs and quotas, if these were saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) security: Option<Vec<Content>>,
    /// The topology of AMQP, from feature level 9. Before, it is in the labels of queues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) topology: Vec<duramen_topology::Change>,
    /// Whether the backup has nothing but `security`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) security_only: bool,
    /// If a coordinator has not answered: the groups whose offsets come from an earlier catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stale_groups: Option<BTreeSet<String>>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedTopic {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) replicas: u32,
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) partitions: Vec<SavedPartition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedPartition {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The files that cover `start..end`. Each may begin with batches that are not needed.
    pub(crate) chunks: Vec<Chunk>,
    /// The committed offset of each group, with its metadata.
    pub(crate) groups: BTreeMap<String, (u64, String)>,
    /// The pages of each queue. The empty name stands for the unsent outputs.
    pub(crate) ledgers: BTreeMap<String, Vec<Content>>,
    /// What the log had removed before `groups` and `ledgers` were read. Older backups lack this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) before: Option<Removed>,
    /// Compaction may have removed records from the chunks before this offset.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) compacted: u64,
    /// Compaction may have removed tombstones from the chunks before this offset.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) tombstones: u64,
    /// The number of offsets from `end` that an open transaction has held back.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) left_out: u64,
    /// The objects with the records from `start`. The chunks then cover only the later records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) objects: Option<Objects>,
    /// Set if the partition was not available, so that the other fields come from an earlier catalog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stale: Option<Stale>,
}

/// The age of a partition that a catalog could not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stale {
    /// The time of the last catalog that has read it. Without one, the partition is saved as empty.
    pub(crate) time: Option<i64>,
}

/// The list of a partition's objects in the tier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Objects(pub(crate) Box<TierList>);

/// The offsets before which a log has lost all records, superseded ones, and tombstones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Removed {
    pub(crate) start: u64,
    pub(crate) compacted: u64,
    pub(crate) tombstones: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedQueue {
    pub(crate) name: String,
    /// The weight of each topic.
    pub(crate) topics: BTreeMap<String, u32>,
    pub(crate) settings: BTreeMap<String, String>,
}

/// The size and the checksum of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Content {
    pub(crate) bytes: u32,
    hash: u64,
}

/// A file of consecutive batches. Its name contains all fields, so a backup can use the files of an
/// interrupted run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Chunk {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The hash of the last batch in the log, with its offset and leader epoch.
    pub(crate) last_batch: u64,
    pub(crate) content: Content,
}

pub(crate) fn manifest_path(number: u32) -> String {
    format!("{MANIFESTS}/{number:08}")
}

pub(crate) fn partition_dir(topic_id: impl fmt::Display, partition: u32) -> String {
    format!("{BATCHES}/{topic_id}/{partition}")
}

pub(crate) fn page_path(page: Content) -> String {
    format!("{LEDGERS}/{}", String::from(page))
}

pub(crate) fn security_path(file: Content) -> String {
    format!("{SECURITY}/{}", String::from(file))
}

/// Returns the file for a page of exported users, API keys, ACLs and quotas.
pub(crate) fn encode_security(items: &[Bytes]) -> Bytes {
    items.iter().map(|item| STANDARD.encode(item) + "\n").collect::<String>().into()
}

/// Reads a file of [`encode_security`]. The error does not show its contents.
pub(crate) fn decode_security(file: &[u8]) -> Result<Vec<Change>, String> {
    let decode =
        |line: &[u8]| Change::decode_exported(&STANDARD.decode(line.trim_ascii()).ok()?).ok();
    let changes = file.split_inclusive(|byte| *byte == b'\n').map(decode);
    changes.collect::<Option<_>>().ok_or("it is malformed, or a later version wrote it".into())
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Manifest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_vec(self).expect("all keys of maps are strings");
        let mut bytes = Self::with_header(&json);
        if self.partitions().any(|(.., saved)| saved.objects.is_some()) {
            bytes[..MAGIC.len()].copy_from_slice(MAGIC_WITH_OBJECTS.as_bytes());
        }
        bytes
    }

    pub(crate) fn with_header(json: &[u8]) -> Vec<u8> {
        [format!("{MAGIC}{:016x}\n", xxh3_64(json)).as_bytes(), json].concat()
    }

    /// Decodes a manifest and checks that its parts fit together.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let rest =
            [MAGIC, MAGIC_WITH_OBJECTS].iter().find_map(|it| bytes.strip_prefix(it.as_bytes()));
        let rest = rest.ok_or("it is damaged, or a later version of Duramen wrote it")?;
        let (hash, json) = rest.split_first_chunk::<17>().ok_or("it is incomplete")?;
        if hash != format!("{:016x}\n", xxh3_64(json)).as_bytes() {
            return Err("its checksum is wrong".into());
        }
        let manifest: Self = serde_json::from_slice(json).map_err(|error| error.to_string())?;
        let mut names = BTreeSet::new();
        for SavedTopic { name, id, partitions, .. } in &manifest.topics {
            let is_whole =
                !partitions.is_empty() && partitions.iter().all(SavedPartition::is_whole);
            if !is_whole || !names.insert(name) || TopicId::parse(id).is_none() {
                return Err(format!("topic {name:?} is inconsistent"));
            }
        }
        if !manifest.queues.iter().flat_map(|it| it.topics.keys()).all(|it| names.contains(it)) {
            return Err("the topic of a queue is missing".into());
        }
        Ok(manifest)
    }

    /// Returns each partition with its topic and its number.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (&SavedTopic, u32, &SavedPartition)> {
        self.topics
            .iter()
            .flat_map(|topic| (0..).zip(&topic.partitions).map(move |(id, it)| (topic, id, it)))
    }

    /// Returns the paths of all files with their contents.
    pub(crate) fn files(&self) -> BTreeMap<String, Content> {
        let mut files = BTreeMap::new();
        for (topic, id, partition) in self.partitions() {
            let dir = partition_dir(&topic.id, id);
            files.extend(partition.chunks.iter().map(|it| (it.path(&dir), it.content)));
            files.extend(partition.ledgers.values().flatten().map(|it| (page_path(*it), *it)));
        }
        files.extend(self.security.iter().flatten().map(|it| (security_path(*it), *it)));
        files
    }
}

impl SavedPartition {
    /// Whether it has all records that were committed when the backup began.
    pub(crate) const fn is_current(&self) -> bool {
        self.left_out == 0 && self.stale.is_none()
    }

    /// Whether the objects and chunks leave no gap and no group is ahead of them.
    fn is_whole(&self) -> bool {
        let cover = |next, chunk: &Chunk| chunk.contains(next).then_some(chunk.end);
        let listed = self.objects.as_ref().map(Objects::offsets);
        let first = listed.as_ref().map_or(self.start, |it| it.end);
        listed.is_none_or(|it| it.contains(&self.start))
            && self.chunks.iter().try_fold(first, cover) == Some(self.end)
            && self.groups.values().all(|(offset, _)| *offset <= self.end)
    }
}

impl Objects {
    pub(crate) fn decode(list: &[u8]) -> Option<Self> {
        TierList::decode(list).map(Box::new).map(Self)
    }

    pub(crate) fn offsets(&self) -> Range<u64> {
        self.0.offsets().start.get()..self.0.end.get()
    }
}

impl From<Objects> for String {
    fn from(objects: Objects) -> Self {
        STANDARD.encode(objects.0.encode())
    }
}

impl TryFrom<String> for Objects {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).ok().and_then(|it| Self::decode(&it)).ok_or("invalid list of objects")
    }
}

impl Content {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self { bytes: u32::try_from(bytes.len()).unwrap_or(u32::MAX), hash: xxh3_64(bytes) }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (bytes, hash) = name.split_once('-').filter(|(_, hash)| hash.len() == 16)?;
        Some(Self { bytes: bytes.parse().ok()?, hash: u64::from_str_radix(hash, 16).ok()? })
    }
}

impl Chunk {
    /// Returns the chunk that a path names, and its directory.
    pub(crate) fn from_path(path: &str) -> Option<(&str, Self)> {
        let (dir, name) = path.rsplit_once('/')?;
        Some((dir, Self::parse(name)?))
    }

    fn parse(name: &str) -> Option<Self> {
        let mut parts = name.splitn(4, '-');
        let chunk = Self {
            start: parts.next()?.parse().ok()?,
            end: parts.next()?.parse().ok()?,
            last_batch: u64::from_str_radix(parts.next()?, 16).ok()?,
            content: Content::parse(parts.next()?)?,
        };
        (chunk.start < chunk.end).then_some(chunk)
    }

    pub(crate) fn path(self, dir: &str) -> String {
        format!("{dir}/{}", String::from(self))
    }

    pub(crate) fn contains(self, offset: u64) -> bool {
        (self.start..self.end).contains(&offset)
    }

    /// Splits the file into its batches, and checks their offsets and checksums.
    pub(crate) fn batches(self, file: Bytes) -> Result<Vec<Batch>, String> {
        let (mut batches, mut next) = (Vec::new(), self.start);
        for batch in split_batches(file) {
            let batch = batch.map_err(|error| error.to_string())?;
            batch.view().verify_checksum().map_err(|error| error.to_string())?;
            if batch.header().base_offset.get() != next {
                return Err(format!("offset {next} is missing"));
            }
            next = batch.header().next_offset().get();
            batches.push(batch);
        }
        if next == self.end { Ok(batches) } else { Err(format!("it ends at offset {next}")) }
    }
}

impl From<Content> for String {
    fn from(Content { bytes, hash }: Content) -> Self {
        format!("{bytes}-{hash:016x}")
    }
}

impl From<Chunk> for String {
    fn from(Chunk { start, end, last_batch, content }: Chunk) -> Self {
        format!("{start:020}-{end:020}-{last_batch:016x}-{}", Self::from(content))
    }
}

impl TryFrom<String> for Content {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::parse(&name).ok_or("invalid name of a page")
    }
}

impl TryFrom<String> for Chunk {
    type Error = &'static str;

    fn try_from(name: String) -> Result<Self, Self::Error> {
        Self::parse(&name).ok_or("invalid name of a chunk")
    }
}

/// A manifest with every required field.
#[cfg(any(test, feature = "fuzz"))]
pub(crate) const EXAMPLE: &str = concat!(
    r#"{"id":"a","cluster":"c","time":1,"producer_id_end":2,"topics":[{"name":"t","#,
    r#""id":"00000000-0000-0000-0000-000000000001","replicas":3,"settings":{"k":"v"},"#,
    r#""partitions":[{"start":5,"end":9,"chunks":["00000000000000000004-00000000000000000009-"#,
    r#"00000000000000ab-70-00000000000000cd"],"groups":{"g":[7,"m"]},"#,
    r#""ledgers":{"q":["14-00000000000000ef"]}}]}],"#,
    r#""queues":[{"name":"q","topics":{"t":1},"settings":{}}]}"#,
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_has_fixed_bytes_and_detects_every_changed_byte() {
        assert_eq!(Manifest::with_header(b""), b"duramen-backup 1 2d06800538d394c2\n");
        let bytes = Manifest::with_header(EXAMPLE.as_bytes());
        assert_eq!(Manifest::decode(&bytes).unwrap().encode(), bytes);
        for position in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[position] ^= 1;
            assert!(Manifest::decode(&changed).is_err(), "{position}");
        }
    }

    #[test]
    fn optional_fields_and_files_of_users_have_fixed_bytes() {
        let partition = concat!(
            r#"]},"before":{"start":1,"compacted":2,"tombstones":3},"#,
            r#""compacted":6,"tombstones":5,"left_out":4,"stale":{"time":7}}]"#
        );
        let security =
            r#"{}}],"security":["8-00000000000000aa"],"security_only":true,"stale_groups":["g"]}"#;
        let json = EXAMPLE.replace("]}}]", partition).replace("{}}]}", security);
        let bytes = Manifest::with_header(json.as_bytes());
        let manifest = Manifest::decode(&bytes).unwrap();
        assert_eq!((manifest.encode(), manifest.topics[0].partitions[0].left_out), (bytes, 4));
        assert!(manifest.files().contains_key("security/8-00000000000000aa"));

        let user = Change::CreateUser { name: "u".into(), user: <_>::default(), setup_token: None };
        assert_eq!(encode_security(&[user.encode().into()]), "AQF1AAAAAA==\n");
        assert_eq!(decode_security(b"AQF1AAAAAA==\n").unwrap(), [user]);
        assert!(decode_security(b"").unwrap().is_empty() && decode_security(b"AwF1\n").is_err());
    }

    #[test]
    fn inconsistent_manifests_are_rejected() {
        for (old, new) in
            [(":5", ":3"), (":9", ":10"), ("[7", "[10"), ("00000000-", "../"), ("{\"t\"", "{\"u\"")]
        {
            let bytes = Manifest::with_header(EXAMPLE.replacen(old, new, 1).as_bytes());
            assert!(Manifest::decode(&bytes).is_err(), "{new}");
        }
    }
}
