//! Creates and updates queues, topics and subscriptions.

use duramen_broker::{Operation, QueueEdit, Resource};
use duramen_metadata::{Settings, TopicEdit};
use duramen_queue::keys::{self, DeadLetters};
use duramen_types::FeatureLevel;

use super::describe::Counts;
use super::find::Found;
use super::{Call, Reply, rule};
use crate::entity::properties::{
    CREATED, FORWARD_DEAD, FORWARD_TO, IDLE, Kind, MESSAGE_SIZE, Properties, SESSION, UPDATED,
    Version,
};
use crate::entity::settings::{Change, edit};
use crate::entity::{DEAD_LETTERS, FORWARD, NAME, SUBSCRIPTIONS, create, topic_of};
use crate::error::{Condition, Failure};
use crate::format::xml::{self, Element};

impl Call<'_> {
    pub(super) async fn put(&self, path: &str) -> Reply {
        let (name, description) = (self.node.name_of(path), xml::description(self.body)?);
        let kind = match (description.name.as_str(), name.contains(SUBSCRIPTIONS)) {
            ("QueueDescription", false) => Kind::Queue,
            ("TopicDescription", false) => Kind::Topic,
            ("SubscriptionDescription", true) => Kind::Subscription,
            _ => return Err(Condition::Argument.because("the description does not fit the path")),
        };
        let is_old = self.version() == Version::Of2017;
        if is_old && !self.is_update() && description.text_of(MESSAGE_SIZE).is_some() {
            let rule = format!("{MESSAGE_SIZE} needs api-version=2021-05");
            return Err(Condition::Argument.because(rule));
        }
        let mut new = Properties::read(kind, &description)?;
        new.check()?;
        new.check_level(self.node.broker.metadata().level())?;
        new.set(UPDATED, &self.now());
        if self.is_update() {
            Box::pin(self.update(&name, new)).await?;
        } else if !Box::pin(self.create(&name, path, new, &description)).await? {
            return Err(
                Condition::Exists.because(format!("The messaging entity '{path}' already exists."))
            );
        }
        self.node.broker.metadata().refresh().await?;
        self.node.broker.metadata().spread().await;
        let found = self.look_up(&name)?.ok_or_else(|| Failure::missing(path))?;
        Ok(self.written(self.describe(&found, &Counts::default())?))
    }

    /// Returns `false` if the name is in use.
    async fn create(
        &self,
        name: &str,
        path: &str,
        mut new: Properties,
        description: &Element,
    ) -> Result<bool, Failure> {
        create::check_name(name)?;
        let topic = topic_of(name);
        let resource =
            if new.kind == Kind::Topic { Resource::Topic(&topic) } else { Resource::Queue(name) };
        self.user.authorize(Operation::Create, resource)?;
        if self.look_up(name)?.is_some() {
            self.node.broker.metadata().spread_queue(name).await;
            return Ok(false);
        }
        new.set(CREATED, &self.now());
        let mut changes = new.take_lifetime(self.node.broker.metadata().level());
        changes.extend(new.settings());
        if new.kind == Kind::Topic {
            changes.push((NAME, Some(path.to_owned())));
            return create::topic(self.node, self.user, name, edit(name, &changes).set).await;
        }
        let mut settings = create::defaults(name, path);
        if let Some((parent, _)) = name.split_once(SUBSCRIPTIONS) {
            let found = self.existing(parent)?;
            // A topic that a sender has created at its first use is a queue.
            if found.kind() != Kind::Topic && !self.node.creates_entities {
                return Err(Condition::NotAllowed.because(format!("'{parent}' is not a topic")));
            }
            changes.push(found.properties()?.window());
            settings.extend([rule::first_label(description)?]);
        }
        let old = Properties::of(new.kind, &Settings::new())?;
        changes.extend(self.forwarding(name, &old, &new).await?);
        settings.extend(edit(name, &changes).set);
        create::queue(self.node, self.user, name, settings).await
    }

    /// Changes the entity itself last, so that an interrupted call can be repeated.
    async fn update(&self, name: &str, mut new: Properties) -> Result<(), Failure> {
        let found = self.existing(name)?;
        self.user.authorize(Operation::AlterConfigs, found.resource())?;
        let old = found.properties()?;
        if old.kind != new.kind {
            return Err(Failure::missing(name));
        }
        if old.is_on(SESSION) != new.is_on(SESSION) {
            return Err(Condition::NotAllowed
                .because("RequiresSession cannot be changed: create another entity"));
        }
        new.set(CREATED, old.get(CREATED));
        let mut changes = Vec::new();
        // An update of another property must not enforce a time that an earlier version has only stored.
        let is_enforced =
            matches!(&found, Found::Queue(it) if it.lifetime().idle_timeout.is_some());
        let level = self.node.broker.metadata().level();
        if old.millis(IDLE) != new.millis(IDLE) {
            changes = new.take_lifetime(level);
        } else if is_enforced {
            // The settings have it already, and may differ in what a property cannot express.
            drop(new.take_lifetime(level));
        }
        changes.extend(new.changes_from(&old));
        if old.get(FORWARD_TO) != new.get(FORWARD_TO) && level >= FeatureLevel::FOURTEEN {
            let forwards = !new.get(FORWARD_TO).is_empty();
            changes.push(keys::FORWARD_BACKLOG.change(forwards.then_some("move")));
        }
        changes.extend(self.forwarding(name, &old, &new).await?);
        self.alter(&found, &changes, true).await?;
        if old.window() != new.window() {
            let all: Vec<Found> = self.subscriptions(name)?.into_iter().map(Found::Queue).collect();
            // The refusal of one must not leave the others changed.
            for it in &all {
                let tried = self.alter(it, &[new.window()], true).await;
                tried.map_err(|failure| {
                    failure.condition.because(format!("'{}': {}", it.path(), failure.text))
                })?;
            }
            for it in &all {
                self.alter(it, &[new.window()], false).await?;
            }
        }
        let dead_letters = self.look_up(&format!("{name}{DEAD_LETTERS}"))?;
        if let Some(queue) = dead_letters
            && old.lease() != new.lease()
        {
            self.alter(&queue, &[new.lease()], false).await?;
        }
        self.alter(&found, &changes, false).await
    }

    async fn alter(&self, found: &Found, changes: &[Change], dry_run: bool) -> Result<(), Failure> {
        match found {
            Found::Queue(it) => {
                let edit = QueueEdit { dry_run, ..edit(&it.name, changes) };
                self.queues().alter_known_queue(self.user, edit).await?;
            }
            Found::Topic(it) => {
                let QueueEdit { name, set, unset, .. } = edit(&it.name, changes);
                let edit = TopicEdit { name, set, unset, ..TopicEdit::default() };
                self.node.broker.topics().alter_known_topic(self.user, &edit, dry_run).await?;
            }
        }
        Ok(())
    }

    /// Checks new targets, and returns the change of the topic for dead letters. Below feature
    /// level 14, neither rules nor forwarding would apply in that topic.
    async fn forwarding(
        &self,
        name: &str,
        old: &Properties,
        new: &Properties,
    ) -> Result<Option<Change>, Failure> {
        let rule = "ForwardDeadLetteredMessagesTo must name a queue without ForwardTo below feature level 14";
        let queues_route = self.node.broker.metadata().level() >= FeatureLevel::FOURTEEN;
        let path = new.get(FORWARD_TO);
        if !path.is_empty() && path != old.get(FORWARD_TO) {
            self.forward_target(name, path, "servicebussupplementaryauthorization").await?;
            let own = topic_of(name);
            let sources = self
                .queues_where(|it| keys::DEAD_LETTERS.topic(&it.settings) == Some(own.as_str()))?;
            if !queues_route && new.kind == Kind::Queue && !sources.is_empty() {
                return Err(Condition::NotAllowed
                    .because(format!("'{name}' receives dead letters, and {rule}")));
            }
        }
        let path = new.get(FORWARD_DEAD);
        if path == old.get(FORWARD_DEAD) {
            return Ok(None);
        }
        if path.is_empty() {
            let own = format!("{name}{DEAD_LETTERS}");
            let topic = self.look_up(&own)?.and_then(|_| DeadLetters::copy_to(&topic_of(&own)));
            return Ok(Some(keys::DEAD_LETTERS.change(topic)));
        }
        let header = "servicebusdlqsupplementaryauthorization";
        let topic = match self.forward_target(name, path, header).await? {
            Found::Queue(it) if queues_route || !it.settings.contains_key(FORWARD) => {
                topic_of(&it.name)
            }
            Found::Topic(it) if queues_route => it.name.clone(),
            _ => return Err(Condition::NotAllowed.because(rule)),
        };
        let topic = DeadLetters::copy_to(&topic).ok_or_else(|| {
            Condition::NotAllowed
                .because(format!("an entity named '{path}' cannot receive dead letters"))
        })?;
        Ok(Some(keys::DEAD_LETTERS.change(Some(topic))))
    }

    /// Clients sign each request for its own entity, and send a token for the target in `header`.
    async fn forward_target(
        &self,
        source: &str,
        path: &str,
        header: &str,
    ) -> Result<Found, Failure> {
        let name = self.node.name_of(path);
        let topic = topic_of(&name);
        self.user.authorize(Operation::Write, Resource::Topic(&topic))?;
        if !self.grant.covers(path) {
            let unsigned = || {
                Condition::Unauthorized.because(format!("the request has no token for '{path}'"))
            };
            let token = self.request.header(header).ok_or_else(unsigned)?;
            let grant = self.node.log_in(&self.request.remote, token).await?;
            if !grant.covers(path) {
                return Err(unsigned());
            }
            grant.session.authorize(Operation::Write, Resource::Topic(&topic))?;
        }
        if name == source && self.node.broker.metadata().level() < FeatureLevel::FOURTEEN {
            let rule = "below feature level 14, the target must be another entity";
            return Err(Condition::Argument.because(format!("cannot forward to '{path}': {rule}")));
        }
        let can_receive = !name.contains('$') && !name.contains(SUBSCRIPTIONS);
        self.look_up(&name)?.filter(|_| can_receive).ok_or_else(
            || {
                Condition::Argument.because(format!(
                    "cannot forward to '{path}': the target must be a queue or a topic that already exists"
                ))
            },
        )
    }
}
