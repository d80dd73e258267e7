//! Declares, binds and deletes exchanges.

use amq_protocol::protocol::exchange::{Declare, Delete};
use amq_protocol::types::{FieldTable, ShortString};
use duramen_broker::{BrokerError, Operation, QueueEdit, Session};
use duramen_metadata::{Refusal, Settings};
use duramen_types::label;

use crate::arguments;
use crate::binding::{Binding, ExchangeType};
use crate::client::Client;
use crate::error::{Code, Failure, ignore_missing};
use crate::labels::{
    ALTERNATE, AUTO_DELETE, BINDING, DURABLE, Declared, ID, INTERNAL, TYPE, exchange_queue, flags,
};
use crate::node::{Node, with_retries};
use crate::queues::check_equivalent;
use crate::removal::Removal;

/// What a client does with a binding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Add,
    Remove,
}

/// The name of what a binding leads to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Destination<'a> {
    Queue(&'a str),
    Exchange(&'a str),
}

/// An exchange other than the default one.
pub(crate) struct Exchange {
    pub(crate) kind: ExchangeType,
    /// `None` for a predefined exchange that has never had a binding.
    pub(crate) stored: Option<Declared>,
}

impl Node {
    pub(crate) fn known_exchange(&self, name: &str) -> Result<Option<Exchange>, Failure> {
        let stored = self.known(&exchange_queue(name))?;
        let declared = || ExchangeType::parse(stored.as_ref()?.label(TYPE)?);
        let kind = ExchangeType::of_predefined(name).or_else(declared);
        Ok(kind.map(|kind| Exchange { kind, stored }))
    }

    /// Returns the destination of a binding, unless it was deleted after the binding was made.
    pub(crate) fn destination(&self, binding: &Binding<'_>) -> Result<Option<Declared>, Failure> {
        let (id, name) = binding.destination();
        Ok(self
            .known(&name)?
            .filter(|it| it.label(ID).unwrap_or("") == id && !it.is_half_deleted()))
    }

    /// Returns the keys of the bindings whose destinations are gone, and the number of the others.
    fn stale_bindings(&self, exchange: &Declared) -> Result<(Vec<String>, usize), Failure> {
        let (mut stale, mut valid) = (Vec::new(), 0);
        for (key, value) in exchange.labels(BINDING) {
            match Binding::parse(value) {
                Some(binding) if self.destination(&binding)?.is_some() => valid += 1,
                _ => stale.push(key.to_owned()),
            }
        }
        Ok((stale, valid))
    }

    /// Creates the queue that stores an exchange, unless it exists.
    async fn store_exchange(
        &self,
        session: &Session,
        name: &str,
        mut set: Settings,
    ) -> Result<Declared, Failure> {
        let name = exchange_queue(name);
        if self.known(&name)?.is_none() {
            set.insert(ID.to_owned(), self.random_id());
            let edit = QueueEdit { name: name.clone(), set, ..QueueEdit::default() };
            match self.broker.queues().create_queue(session, edit, 0).await {
                Ok(_) | Err(BrokerError::Refused(Refusal::QueueExists)) => {}
                Err(error) => return Err(error.into()),
            }
            self.broker.housekeeping().spread_metadata().await;
        }
        let deleted = || Code::ConnectionForced.because("the exchange was deleted meanwhile");
        self.known(&name)?.ok_or_else(deleted)
    }

    /// Removes the bindings to a deleted queue or exchange. An auto-delete exchange is deleted with
    /// its last binding.
    pub(crate) async fn remove_bindings_to(&self, deleted: &str) -> Result<(), Failure> {
        let mut pending = vec![deleted.to_owned()];
        while let Some(deleted) = pending.pop() {
            for exchange in self.all_known()?.filter(Declared::is_exchange) {
                let leads_there =
                    |value| Binding::parse(value).is_some_and(|it| it.destination().1 == deleted);
                if !exchange.labels(BINDING).any(|(_, value)| leads_there(value)) {
                    continue;
                }
                let (stale, _) = self.stale_bindings(&exchange)?;
                ignore_missing(self.relabel(&self.own, &exchange, Settings::new(), stale).await)?;
                if self.delete_if_unbound(&exchange).await? {
                    pending.push(exchange.name().to_owned());
                }
            }
        }
        Ok(())
    }

    /// Deletes an auto-delete exchange that has no bindings. Returns whether it did.
    async fn delete_if_unbound(&self, exchange: &Declared) -> Result<bool, Failure> {
        let is_unbound = |it: &Declared| it.has(AUTO_DELETE) && it.labels(BINDING).next().is_none();
        let Some(unbound) = self.current(exchange)?.filter(is_unbound) else { return Ok(false) };
        let Some(it) = self.confirm(Removal::abandoned(&unbound)).await? else { return Ok(false) };
        self.delete_declared(&self.own, &it).await.map(|()| true)
    }
}

impl Client {
    async fn open_exchange(&self, operation: Operation, name: &str) -> Result<Exchange, Failure> {
        if name.is_empty() {
            return Err(reserved(name));
        }
        self.authorize(operation, &exchange_queue(name))?;
        let found = self.node.find(|| self.node.known_exchange(name)).await?;
        found.ok_or_else(|| Failure::no_exchange(name))
    }

    pub(crate) async fn declare_exchange(&self, declare: &Declare) -> Result<(), Failure> {
        let (node, name, kind) = (&self.node, declare.exchange.as_str(), declare.kind.as_str());
        if declare.passive {
            return self.open_exchange(Operation::Describe, name).await.map(drop);
        }
        let parsed = ExchangeType::parse(kind)
            .ok_or_else(|| Failure::unsupported(format!("exchanges of the type '{kind}'")))?;
        if name.is_empty() || name.starts_with("amq.") {
            let is_predefined = ExchangeType::of_predefined(name) == Some(parsed);
            return if is_predefined { Ok(()) } else { Err(reserved(name)) };
        }
        let mut labels = arguments::of_exchange(&declare.arguments)?;
        labels.insert(TYPE.to_owned(), kind.to_owned());
        let Declare { durable, auto_delete, internal, .. } = *declare;
        labels.extend(flags([
            (DURABLE, durable),
            (AUTO_DELETE, auto_delete),
            (INTERNAL, internal),
        ]));
        self.authorize(Operation::Describe, &exchange_queue(name))?;
        let stored =
            with_retries(|| node.store_exchange(&self.session, name, labels.clone())).await?;
        check_equivalent(&stored, &labels, &[TYPE, DURABLE, AUTO_DELETE, INTERNAL, ALTERNATE])
    }

    pub(crate) async fn delete_exchange(&self, delete: &Delete) -> Result<(), Failure> {
        let (node, name) = (&self.node, delete.exchange.as_str());
        if name.starts_with("amq.") {
            return Err(reserved(name));
        }
        let stored = match self.open_exchange(Operation::Delete, name).await {
            Ok(Exchange { stored: Some(stored), .. }) => stored,
            missing => return ignore_missing(missing),
        };
        let confirmed = with_retries(|| node.confirm(Removal::requested(&stored))).await?;
        let Some(removal) = confirmed else { return Ok(()) };
        let stored = node.current(&stored)?.unwrap_or(stored);
        if delete.if_unused && node.stale_bindings(&stored)?.1 > 0 {
            return Err(Code::PreconditionFailed.because(format!("exchange '{name}' in use")));
        }
        with_retries(|| node.delete_declared(&self.session, &removal)).await?;
        with_retries(|| node.remove_bindings_to(stored.name())).await
    }

    /// Adds or removes a binding. When this returns, all reachable nodes route by the change.
    pub(crate) async fn bind(
        &self,
        change: Change,
        source: &ShortString,
        to: Destination<'_>,
        key: &ShortString,
        arguments: &FieldTable,
    ) -> Result<(), Failure> {
        let result = with_retries(|| async {
            let destination = match to {
                Destination::Queue(name) => self.open_queue(Operation::Read, name).await?,
                Destination::Exchange(name) => self.open_stored(Operation::Describe, name).await?,
            };
            let exchange = self.open_stored(Operation::AlterConfigs, source.as_str()).await?;
            let to = (destination.label(ID).unwrap_or(""), destination.name());
            let (key, value) = Binding::label(to, key.as_str(), arguments)?;
            self.change_binding(change, &exchange, key, value).await
        });
        match change {
            Change::Add => result.await,
            Change::Remove => ignore_missing(result.await),
        }
    }

    /// Returns the queue that stores an exchange. That of a predefined one is created if necessary.
    async fn open_stored(&self, operation: Operation, name: &str) -> Result<Declared, Failure> {
        match self.open_exchange(operation, name).await?.stored {
            Some(stored) => Ok(stored),
            None => self.node.store_exchange(&self.node.own, name, Settings::new()).await,
        }
    }

    async fn change_binding(
        &self,
        change: Change,
        exchange: &Declared,
        key: String,
        value: String,
    ) -> Result<(), Failure> {
        let node = &self.node;
        if exchange.has(&key) == (change == Change::Add) {
            return Ok(());
        }
        let (mut unset, _) = node.stale_bindings(exchange)?;
        if change == Change::Remove {
            unset.push(key);
            node.relabel(&self.session, exchange, Settings::new(), unset).await?;
            if node.delete_if_unbound(exchange).await? {
                node.remove_bindings_to(exchange.name()).await?;
            }
            return Ok(());
        }
        let set = Settings::from([(key, value)]);
        if unset.is_empty()
            && label::bytes(&exchange.0.settings) + label::bytes(&set) > label::BYTES_MAX
        {
            let reason = format!("the bindings of an exchange may have {} bytes", label::BYTES_MAX);
            return Err(Code::PreconditionFailed.because(reason));
        }
        node.relabel(&self.session, exchange, set, unset).await
    }
}

fn reserved(name: &str) -> Failure {
    Code::AccessRefused.because(format!("the exchange name '{name}' is reserved"))
}
