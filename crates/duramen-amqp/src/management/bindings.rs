//! The routes of bindings.

use std::sync::Arc;

use duramen_topology::{Binding, Change, Destination, names};

use super::format::{self, Object, properties_key};
use super::{Answer, Call, Reply};
use crate::error::{Code, Failure};
use crate::node::client::Client;

impl Call {
    /// Returns selected bindings whose ends the caller may describe.
    pub(super) fn visible_bindings(
        &self,
        host: Option<&str>,
        select: impl Fn(&Binding) -> bool,
    ) -> Result<Vec<Arc<Binding>>, Failure> {
        let mut all: Vec<_> = self.node.broker.exchanges().read(|topology| {
            topology.exchanges().flat_map(|it| it.bindings()).cloned().collect()
        })?;
        all.retain(|it| {
            select(it)
                && self.shows(host, &it.destination)
                && self.shows(host, &Destination::Exchange(it.source.clone()))
        });
        Ok(all)
    }

    /// Also lists the binding that each queue has to the default exchange.
    pub(super) fn list_bindings(
        &self,
        host: Option<&str>,
        select: impl Fn(&Binding) -> bool,
    ) -> Answer {
        let implicit = self.visible_queues(host)?.into_iter().map(|queue| Binding {
            source: names::full(&names::host(queue.name()), "").into(),
            key: queue.local_name().to_owned(),
            destination: Destination::Queue(queue.name().to_owned()),
            arguments: Vec::new(),
        });
        let all =
            implicit.filter(&select).map(Arc::new).chain(self.visible_bindings(host, &select)?);
        Ok(Reply::Text(format::list(all.map(|it| format::of_binding(&it)))))
    }

    pub(super) async fn bindings(&self, method: &str, path: &[&str]) -> Answer {
        let [host, "e", source, kind, name, ref rest @ ..] = *path else {
            return self.list_bindings(self.listed(method, path).await?, |_| true);
        };
        let client = self.client(host).await?;
        let to = format::destination(kind, &client.full(name))?;
        let is_between = |it: &Binding| it.destination == to && it.source == client.full(source);
        let known = |key: &str| {
            let mut found = self.visible_bindings(Some(host), |it| {
                is_between(it)
                    && (properties_key(it) == key || (it.key == key && it.arguments.is_empty()))
            })?;
            Ok(found.pop().map(Arc::unwrap_or_clone))
        };
        let find = async |key: &str| {
            let found = self.node.find(|| known(key)).await?;
            found.ok_or_else(|| Code::NotFound.because("no such binding"))
        };
        match (method, rest) {
            ("GET", []) => self.list_bindings(Some(host), is_between),
            ("GET", [key]) => Ok(Reply::Json(format::of_binding(&find(key).await?))),
            ("DELETE", [key]) => {
                client.change(Change::Unbind(find(key).await?)).await.map(|()| Reply::Done)
            }
            ("POST", []) => bind(&client, source, format::destination(kind, name)?, &self.body()?)
                .await
                .map(|()| Reply::Created),
            _ => Err(self.unknown()),
        }
    }
}

pub(super) async fn bind(
    client: &Client,
    source: &str,
    to: Destination,
    it: &Object,
) -> Result<(), Failure> {
    client
        .bind(
            Change::Bind,
            &format::name(source)?,
            to,
            &format::name(&it.routing_key)?,
            &it.arguments()?,
        )
        .await
}
