//! The topology below feature level 9, and in the backups of such clusters.
//!
//! The exchange `NAME` is the queue `amqp.exchange.NAME`, and each binding is one of its labels. The
//! value has four percent-encoded fields, separated by spaces: the destination's [`ID`], its name as a
//! queue, the routing key, and the arguments.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::change::{Binding, Change, Declaration, Destination, ExchangeType};
use crate::names::EXCHANGE_PREFIX;
use crate::topology::Topology;

/// The settings of a queue.
pub type Settings = BTreeMap<String, String>;

/// A random id that distinguishes a queue or exchange from an earlier one with the same name. Unlike
/// the queue's id, it survives a restore.
pub const ID: &str = "label.amqp.id";
/// Of a queue or an exchange that was declared as durable.
pub const DURABLE: &str = "label.amqp.durable";
/// Of a queue that ends with its last consumer, or an exchange that ends with its last binding.
pub const AUTO_DELETE: &str = "label.amqp.auto-delete";
/// Of a queue: its highest priority.
pub const MAX_PRIORITY: &str = "label.amqp.x-max-priority";
/// Of a queue, followed by a node's id: the numbers of its consumers and exclusive consumers.
pub const CONSUMERS: &str = "label.amqp.consumers.";
/// Of an exchange: the exchange for the messages that no binding matches.
pub const ALTERNATE: &str = "label.amqp.alternate-exchange";
/// Of an exchange, followed by a hash: one binding.
pub const BINDING: &str = "label.amqp.to.";
const TYPE: &str = "label.amqp.type";
const INTERNAL: &str = "label.amqp.internal";

const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%');

/// The settings of all queues, by their names.
#[derive(Debug)]
pub struct Labelled<'a>(pub BTreeMap<&'a str, &'a Settings>);

impl Labelled<'_> {
    /// Returns the topology that the labels describe.
    #[must_use]
    pub fn topology(&self) -> Topology {
        let mut topology = Topology::default();
        for (queue, settings) in &self.0 {
            let Some(exchange) = read_exchange(queue, settings) else { continue };
            topology.apply(Change::Declare(exchange.clone()));
            for (_, binding) in self.bindings(&exchange.name, settings) {
                binding.into_iter().for_each(|it| topology.apply(Change::Bind(it)));
            }
        }
        topology
    }

    /// Returns the keys of an exchange's bindings. A binding is `None` if its destination is gone.
    pub fn bindings<'s>(
        &self,
        exchange: &str,
        settings: &'s Settings,
    ) -> impl Iterator<Item = (&'s str, Option<Binding>)> {
        let labels = settings.iter().filter(|(key, _)| key.starts_with(BINDING));
        labels.map(move |(key, value)| (key.as_str(), self.read_binding(exchange, value)))
    }

    fn read_binding(&self, source: &str, value: &str) -> Option<Binding> {
        let mut fields = value.split(' ').map(percent_decode_str);
        let mut text = || Some(fields.next()?.decode_utf8_lossy().into_owned());
        let (id, name, key) = (text()?, text()?, text()?);
        let settings = self.0.get(name.as_str()).filter(|it| id_of(it) == id)?;
        let destination = match name.starts_with(EXCHANGE_PREFIX) {
            true => Destination::Exchange(read_exchange(&name, settings)?.name),
            false => Destination::Queue(name),
        };
        Some(Binding {
            source: source.to_owned(),
            key,
            destination,
            arguments: fields.next()?.collect(),
        })
    }
}

fn id_of(settings: &Settings) -> &str {
    settings.get(ID).map_or("", String::as_str)
}

/// Returns the exchange that a queue stores.
#[must_use]
pub fn read_exchange(queue: &str, settings: &Settings) -> Option<Declaration> {
    let name = queue.strip_prefix(EXCHANGE_PREFIX).filter(|name| !name.is_empty())?;
    let alternate = settings.get(ALTERNATE).cloned();
    if let Some(predefined) = Declaration::predefined(name) {
        return Some(Declaration { alternate, ..predefined });
    }
    Some(Declaration {
        name: name.to_owned(),
        id: u32::from_str_radix(id_of(settings), 16).unwrap_or(0),
        kind: ExchangeType::parse(settings.get(TYPE)?)?,
        is_durable: settings.contains_key(DURABLE),
        is_auto_delete: settings.contains_key(AUTO_DELETE),
        is_internal: settings.contains_key(INTERNAL),
        is_delaying: false,
        alternate,
    })
}

/// Returns the labels of an exchange.
#[must_use]
pub fn of_exchange(it: &Declaration) -> Settings {
    let flag = |is_set: bool| is_set.then(|| "true".to_owned());
    let labels = [
        (ID, Some(format!("{:08x}", it.id))),
        (TYPE, Some(it.kind.name().to_owned())),
        (DURABLE, flag(it.is_durable)),
        (AUTO_DELETE, flag(it.is_auto_delete)),
        (INTERNAL, flag(it.is_internal)),
        (ALTERNATE, it.alternate.clone()),
    ];
    labels.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()
}

/// Returns the label of a binding, given the settings of its destination.
#[must_use]
pub fn of_binding(it: &Binding, destination: &Settings) -> (String, String) {
    let queue = it.destination.queue();
    let fields =
        [id_of(destination).as_bytes(), queue.as_bytes(), it.key.as_bytes(), &it.arguments];
    let value = fields.map(|field| percent_encode(field, ESCAPED).to_string()).join(" ");
    (format!("{BINDING}{:016x}", xxh3_64(value.as_bytes())), value)
}

/// Gives the settings of a queue the form of feature level 9. This must never change.
pub fn migrate_queue(settings: &mut Settings) {
    settings.retain(|key, _| !key.starts_with(CONSUMERS));
    // With a dead-letter exchange, the listener must find expired messages at the front of each level.
    if settings.contains_key(ID)
        && !settings.contains_key("label.amqp.x-dead-letter-exchange")
        && let Some(highest) = settings.get(MAX_PRIORITY).and_then(|it| it.parse::<u8>().ok())
    {
        settings.entry("max.priority".to_owned()).or_insert(highest.to_string());
    }
}

/// Does the same for a topic of a queue: an unchanged limit rises from 9 to 17 MiB.
pub fn migrate_topic(queue: &Settings, topic: &mut Settings) {
    let largest = topic.get_mut("max.message.bytes").filter(|it| *it == "9437184");
    if let Some(largest) = largest.filter(|_| queue.contains_key(ID)) {
        "17825792".clone_into(largest);
    }
}
