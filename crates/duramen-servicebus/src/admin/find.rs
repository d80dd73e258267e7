//! Decides which queues and topics of the cluster are entities.

use std::sync::Arc;

use duramen_broker::labels::is_topic_of;
use duramen_broker::{Operation, Resource};
use duramen_metadata::{Queue, Settings, Topic};

use super::Call;
use crate::entity::properties::{Kind, Properties};
use crate::entity::{NAME, SUBSCRIPTIONS, topic_of};
use crate::error::Failure;

pub(super) enum Found {
    /// A queue or a subscription.
    Queue(Arc<Queue>),
    Topic(Arc<Topic>),
}

impl Found {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Queue(it) if it.name.contains(SUBSCRIPTIONS) => Kind::Subscription,
            Self::Queue(_) => Kind::Queue,
            Self::Topic(_) => Kind::Topic,
        }
    }

    fn parts(&self) -> (&String, &Settings) {
        match self {
            Self::Queue(it) => (&it.name, &it.settings),
            Self::Topic(it) => (&it.name, &it.settings),
        }
    }

    pub(super) fn resource(&self) -> Resource<'_> {
        match self {
            Self::Queue(it) => Resource::Queue(&it.name),
            Self::Topic(it) => Resource::Topic(&it.name),
        }
    }

    pub(super) fn properties(&self) -> Result<Properties, Failure> {
        Properties::of(self.kind(), self.parts().1)
    }

    /// Returns the path in its original case. JavaScript's client needs the capital in `Subscriptions`.
    pub(super) fn path(&self) -> String {
        let (name, settings) = self.parts();
        let mut path = settings.get(NAME).unwrap_or(name).clone();
        if let Some(start) = path.to_ascii_lowercase().find(SUBSCRIPTIONS) {
            path.replace_range(start..start + SUBSCRIPTIONS.len(), "/Subscriptions/");
        }
        path
    }
}

impl Call<'_> {
    /// Finds an entity without checking permissions.
    pub(super) fn look_up(&self, name: &str) -> Result<Option<Found>, Failure> {
        Ok(self.node.broker.metadata().read(|state| {
            let queue = state.queues().get(name);
            if queue.is_some() || name.contains(SUBSCRIPTIONS) {
                return queue.cloned().map(Found::Queue);
            }
            let topic = state.topic(&topic_of(name))?;
            let is_owned = is_topic_of(topic, name)
                || state.queues().of_topic(topic.id).any(|(_, it)| is_topic_of(topic, &it.name));
            (!is_owned && !topic.is_reserved()).then(|| Found::Topic(Arc::clone(topic)))
        })?)
    }

    /// Finds an entity. Without a permission for its name, the error does not show whether it exists.
    pub(super) fn find(&self, name: &str) -> Result<Option<Found>, Failure> {
        if name.contains(SUBSCRIPTIONS)
            || !self.user.allows(Operation::Describe, Resource::Topic(&topic_of(name)))
        {
            self.user.authorize(Operation::Describe, Resource::Queue(name))?;
        }
        let found = self.look_up(name)?;
        if let Some(found) = &found {
            self.user.authorize(Operation::Describe, found.resource())?;
        }
        Ok(found)
    }

    pub(super) fn existing(&self, name: &str) -> Result<Found, Failure> {
        self.find(name)?.ok_or_else(|| Failure::missing(name))
    }

    /// Selects queues without checking permissions.
    pub(super) fn queues_where(
        &self,
        test: impl Fn(&Queue) -> bool,
    ) -> Result<Vec<Arc<Queue>>, Failure> {
        Ok(self.node.broker.metadata().read(|state| {
            state.queues().iter().filter(|it| test(it)).cloned().collect::<Vec<_>>()
        })?)
    }

    pub(super) fn subscriptions(&self, topic: &str) -> Result<Vec<Arc<Queue>>, Failure> {
        let prefix = format!("{topic}{SUBSCRIPTIONS}");
        self.queues_where(|it| it.name.strip_prefix(&prefix).is_some_and(|own| !own.contains('/')))
    }

    /// Returns the entities that the user may describe, ordered by name.
    pub(super) fn visible(&self, kind: Kind, parent: &str) -> Result<Vec<Found>, Failure> {
        let mut all: Vec<Found> = match kind {
            Kind::Queue => {
                let queues =
                    self.queues_where(|it| it.holder.is_none() && !it.name.contains('$'))?;
                queues.into_iter().map(Found::Queue).collect()
            }
            Kind::Subscription => {
                let parent = self.node.name_of(parent);
                self.existing(&parent)?;
                self.subscriptions(&parent)?.into_iter().map(Found::Queue).collect()
            }
            Kind::Topic => {
                let names =
                    self.node.broker.metadata().read(|state| {
                        state.topics().map(|it| it.name.clone()).collect::<Vec<_>>()
                    })?;
                names
                    .iter()
                    .filter_map(|it| self.look_up(it).transpose())
                    .collect::<Result<_, _>>()?
            }
        };
        all.retain(|it| it.kind() == kind && self.user.allows(Operation::Describe, it.resource()));
        if kind == Kind::Topic {
            all.retain(|it| self.user.allows(Operation::DescribeConfigs, it.resource()));
        }
        all.sort_by(|a, b| a.parts().0.cmp(b.parts().0));
        Ok(all)
    }
}
