//! Declares, binds and deletes exchanges.

use std::sync::Arc;

use amq_protocol::protocol::exchange::{Declare, Delete};
use amq_protocol::types::{FieldTable, ShortString};
use duramen_broker::Operation;
use duramen_env::planted::{Planted, is_planted};
use duramen_topology::names::{self, exchange_queue};
use duramen_topology::{Binding, Change, Declaration, Destination, Exchange, ExchangeType};

use crate::arguments::{self, DELAYING};
use crate::error::{Code, Failure, ignore_missing};
use crate::hashing;
use crate::headers::encode_arguments;
use crate::node::client::Client;
use crate::node::{Node, with_retries};
use crate::queues::inequivalent;

/// The longest full name. With its prefix, it names a queue in an ACL.
const NAME_BYTES: usize = duramen_metadata::NAME_BYTES_MAX - names::EXCHANGE_PREFIX.len();

impl Node {
    /// Looks for an exchange other than the default one.
    pub(crate) fn known_exchange(&self, name: &str) -> Result<Option<Arc<Exchange>>, Failure> {
        Ok(self.broker.exchanges().read(|topology| topology.exchange(name))?)
    }
}

impl Client {
    pub(crate) async fn open_exchange(
        &self,
        operation: Operation,
        name: &str,
    ) -> Result<Declaration, Failure> {
        if name.is_empty() {
            return Err(reserved(name));
        }
        let full = self.full(name);
        self.authorize(operation, &exchange_queue(&full))?;
        let found = self.node.find(|| self.node.known_exchange(&full)).await?;
        found.map(|it| it.declaration.clone()).ok_or_else(|| Failure::no_exchange(name))
    }

    /// When this returns, all reachable nodes route by the change.
    pub(crate) async fn change(&self, change: Change) -> Result<(), Failure> {
        let session = self.session();
        with_retries(|| self.node.broker.exchanges().change(&session, &change)).await
    }

    pub(crate) async fn declare_exchange(&self, declare: &Declare) -> Result<(), Failure> {
        let name = declare.exchange.as_str();
        if declare.passive {
            return self.open_exchange(Operation::Describe, name).await.map(drop);
        }
        let wanted = Declaration {
            id: self.node.random_id(),
            ..arguments::of_exchange(&self.host, declare)?
        };
        match Declaration::predefined(&wanted.name) {
            Some(it) if it.kind == wanted.kind => return Ok(()),
            Some(it) => return check_equivalent(&it, &wanted),
            None if name.is_empty() || name.starts_with("amq.") => return Err(reserved(name)),
            None => self.authorize(Operation::Describe, &exchange_queue(&wanted.name))?,
        }
        if wanted.name.len() > NAME_BYTES || name.contains(char::is_control) {
            let reason =
                format!("the name of an exchange may have {NAME_BYTES} bytes of printable text");
            return Err(Code::PreconditionFailed.because(reason));
        }
        if self.node.known_exchange(&wanted.name)?.is_none() {
            self.change(Change::Declare(wanted.clone())).await?;
        }
        // Another client may have deleted it again.
        self.node
            .known_exchange(&wanted.name)?
            .map_or(Ok(()), |it| check_equivalent(&it.declaration, &wanted))
    }

    pub(crate) async fn delete_exchange(&self, delete: &Delete) -> Result<(), Failure> {
        let name = delete.exchange.as_str();
        if name.starts_with("amq.") {
            return Err(reserved(name));
        }
        let mut opened = self.open_exchange(Operation::Delete, name).await;
        if opened.is_ok() {
            // Another exchange may have taken the name.
            self.node.catch_up().await?;
            opened = self.open_exchange(Operation::Delete, name).await;
        }
        match opened {
            Ok(Declaration { name, id, .. }) => {
                self.change(Change::Delete { name, id, if_unused: delete.if_unused }).await
            }
            missing => ignore_missing(missing),
        }
    }

    /// Adds or removes a binding. The names are those of the client.
    pub(crate) async fn bind(
        &self,
        kind: fn(Binding) -> Change,
        source: &ShortString,
        to: Destination,
        key: &ShortString,
        arguments: &FieldTable,
    ) -> Result<(), Failure> {
        let full = |name| self.full(name).into_owned();
        let (opened, destination) = match &to {
            Destination::Queue(name) => (
                self.open_queue(Operation::Read, name).await.map(drop),
                Destination::Queue(full(name)),
            ),
            Destination::Exchange(name) => (
                self.open_exchange(Operation::Describe, name).await.map(drop),
                Destination::Exchange(full(name)),
            ),
        };
        let opened = opened.and(self.open_exchange(Operation::AlterConfigs, source.as_str()).await);
        let arguments = encode_arguments(arguments)?;
        match (
            opened,
            kind(Binding {
                source: full(source.as_str()),
                key: key.to_string(),
                destination,
                arguments,
            }),
        ) {
            (Ok(_), Change::Unbind(_)) if is_planted(Planted::KeepBinding) => Ok(()),
            (Ok(_), change) => self.change(change).await,
            (missing, Change::Unbind(_)) => ignore_missing(missing),
            (Err(failure), _) => Err(failure),
        }
    }
}

/// Returns the type that clients declare.
pub(crate) const fn type_name(it: &Declaration) -> &'static str {
    if it.is_delaying { DELAYING } else { it.kind.name() }
}

/// Returns the argument that says what a consistent-hash exchange hashes.
pub(crate) fn hash_argument(it: &Declaration) -> Option<(&'static str, &str)> {
    match &it.kind {
        ExchangeType::Hash(hashed) => hashing::argument(hashed),
        _ => None,
    }
}

fn check_equivalent(found: &Declaration, wanted: &Declaration) -> Result<(), Failure> {
    let fields = |it: &Declaration| {
        [
            ("type", Some(type_name(it).to_owned())),
            ("x-delayed-type", Some(it.kind.name().to_owned())),
            ("hash", hash_argument(it).map(|(key, name)| format!("{key} {name}"))),
            ("durable", Some(it.is_durable.to_string())),
            ("auto_delete", Some(it.is_auto_delete.to_string())),
            ("internal", Some(it.is_internal.to_string())),
            ("alternate-exchange", it.alternate.as_deref().map(|it| names::local(it).to_owned())),
        ]
    };
    match fields(wanted).into_iter().zip(fields(found)).find(|(new, old)| new != old) {
        Some(((field, new), (_, old))) => {
            Err(inequivalent(&found.name, field, new.as_deref(), old.as_deref()))
        }
        None => Ok(()),
    }
}

fn reserved(name: &str) -> Failure {
    Code::AccessRefused.because(format!("the exchange name '{name}' is reserved"))
}
