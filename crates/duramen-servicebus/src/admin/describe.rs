//! Shows entities with the counts of their messages.

use bytes::Bytes;
use duramen_broker::{Operation, Resource};
use duramen_metadata::Settings;
use duramen_net::Account;
use duramen_queue::keys;
use futures::future::join_all;
use http::Response;
use tokio::time::{Instant, sleep};

use super::find::Found;
use super::target::Page;
use super::{Call, Reply, atom};
use crate::entity::properties::{Kind, NO_TIME};
use crate::entity::{DEAD_LETTERS, SUBSCRIPTIONS};
use crate::error::{Condition, Failure, persist};
use crate::format::xml::leaf;
use crate::limits::{COPY_WAIT, PAGE_BYTES_MAX, PARALLEL_COUNTS, RETRY_PAUSE};
use crate::rules::format::{Filter, rules};

const COUNTS: &str = "http://schemas.microsoft.com/netservices/2011/06/servicebus";

#[derive(Default)]
pub(super) struct Counts {
    /// Includes locked and deferred messages, as in Azure.
    active: u64,
    scheduled: u64,
    dead: u64,
    transfer_dead: u64,
    has_outputs_in_flight: bool,
    subscriptions: u64,
    sql_filters: u64,
    correlation_filters: u64,
}

impl Counts {
    fn to_xml(&self, kind: Kind) -> String {
        // Some clients read 32 bits.
        let number = |name: &str, count: u64| {
            leaf(name, &i32::try_from(count).unwrap_or(i32::MAX).to_string())
        };
        let total = match kind {
            Kind::Topic => number("SubscriptionCount", self.subscriptions),
            _ => number(
                "MessageCount",
                self.active + self.scheduled + self.dead + self.transfer_dead,
            ),
        };
        let details = [
            ("Active", self.active),
            ("DeadLetter", self.dead),
            ("Scheduled", self.scheduled),
            ("Transfer", 0),
            ("TransferDeadLetter", self.transfer_dead),
        ];
        let details = details
            .map(|(name, count)| number(&format!("d2p1:{name}MessageCount"), count))
            .concat();
        let mut xml =
            format!(r#"{total}<CountDetails xmlns:d2p1="{COUNTS}">{details}</CountDetails>"#);
        if kind == Kind::Topic {
            xml.push_str(&number("SqlFilterCount", self.sql_filters));
            xml.push_str(&number("CorrelationFilterCount", self.correlation_filters));
        }
        xml
    }

    fn add_filters(&mut self, subscription: &Settings) {
        for (_, rule) in rules(subscription) {
            match rule.filter {
                Filter::Correlation(..) => self.correlation_filters += 1,
                Filter::True | Filter::False | Filter::Sql(_) => self.sql_filters += 1,
            }
        }
    }
}

impl Call<'_> {
    pub(super) fn namespace(&self) -> Response<Bytes> {
        let fields = [
            ("CreatedTime", NO_TIME),
            ("MessagingSKU", "Standard"),
            ("ModifiedTime", NO_TIME),
            ("Name", "duramen"),
            ("NamespaceType", "Messaging"),
        ];
        let content = fields.map(|(name, text)| leaf(name, text)).concat();
        atom::response("entry", self.entry("$namespaceinfo", "duramen", "NamespaceInfo", &content))
    }

    pub(super) async fn get(&self, path: &str) -> Reply {
        let name = self.node.name_of(path);
        match self.find(&name)? {
            Some(found) => Ok(atom::response("entry", self.counted(&found).await?)),
            None if name.contains(SUBSCRIPTIONS) => Err(Failure::missing(path)),
            // Azure answers with this feed, and Go's client compares its title.
            None => Ok(self.feed("Publicly Listed Services", "", None)),
        }
    }

    pub(super) async fn list(&self, kind: Kind, parent: &str) -> Reply {
        let all = self.visible(kind, parent)?;
        let (page, next) = Page::parse(self.request.head.uri.query())?.cut(&all);
        let mut entries = String::new();
        let mut charge = Account::open(self.node.broker.client_memory()).empty();
        for some in page.chunks(PARALLEL_COUNTS) {
            let counting: Vec<_> = some.iter().map(|it| self.counted(it)).collect();
            for entry in join_all(counting).await {
                entries.push_str(&entry?);
            }
            if entries.len() > PAGE_BYTES_MAX {
                return Err(
                    Condition::Limit.because("the page is too large: ask for fewer entities")
                );
            }
            if !charge.resize(entries.capacity()) {
                return Err(Failure::no_memory());
            }
        }
        let title = format!("{kind:?}s");
        Ok(self.feed(&title, &entries, next))
    }

    pub(super) fn describe(&self, found: &Found, counts: &Counts) -> Result<String, Failure> {
        let (kind, path, url) = (found.kind(), found.path(), self.request.base_url());
        let title = path.split_once("/Subscriptions/").map_or(path.as_str(), |it| it.1);
        let host = url.split_once("://").unwrap_or_default().1;
        let content =
            [found.properties()?.to_xml(host, self.version()), counts.to_xml(kind)].concat();
        Ok(self.entry(&path, title, &kind.element(), &content))
    }

    async fn counted(&self, found: &Found) -> Result<String, Failure> {
        let mut counts = Counts::default();
        if let Found::Queue(queue) = found {
            counts = self.survey_at_rest(&queue.name).await?;
            let dead_letters = format!("{}{DEAD_LETTERS}", queue.name);
            if self.look_up(&dead_letters)?.is_some() {
                let dead = self.survey(&dead_letters).await?;
                // If dead letters leave with their copies, those that stay could not be passed on.
                if keys::DEAD_RETENTION.text(&queue.settings) == keys::UNTIL_COPIED {
                    counts.transfer_dead = counts.dead;
                }
                counts.dead = dead.active + dead.scheduled;
            }
            // Azure counts scheduled messages at the topic.
            if found.kind() == Kind::Subscription {
                counts.scheduled = 0;
            }
        } else {
            self.user.authorize(Operation::DescribeConfigs, found.resource())?;
            for queue in self.subscriptions(&self.node.name_of(&found.path()))? {
                counts.subscriptions += 1;
                if self.user.allows(Operation::Describe, Resource::Queue(&queue.name)) {
                    counts.add_filters(&queue.settings);
                }
                counts.scheduled = counts.scheduled.max(self.survey(&queue.name).await?.scheduled);
            }
        }
        self.describe(found, &counts)
    }

    /// Waits briefly for dead letters in flight, which would be missed or count as transfer dead letters.
    async fn survey_at_rest(&self, name: &str) -> Result<Counts, Failure> {
        let deadline = Instant::now() + COPY_WAIT;
        loop {
            let counts = self.survey(name).await?;
            if !counts.has_outputs_in_flight || Instant::now() >= deadline {
                return Ok(counts);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// A queue counts as empty if the user may not describe it, or if it has just been deleted.
    async fn survey(&self, name: &str) -> Result<Counts, Failure> {
        let mut counts = Counts::default();
        if !self.user.allows(Operation::Describe, Resource::Queue(name)) {
            return Ok(counts);
        }
        let summaries = match persist(|| self.queues().survey_queue(self.user, name)).await {
            Err(failure) if failure.condition == Condition::NotFound => Vec::new(),
            summaries => summaries?,
        };
        for it in summaries {
            counts.active += it.backlog + it.ready + it.leased + it.parked;
            counts.scheduled += it.waiting;
            counts.dead += it.dead;
            counts.has_outputs_in_flight |= it.outbox_bytes > 0;
        }
        if counts.scheduled > 0 {
            let deferred = persist(|| self.queues().count_deferred(self.user, name))
                .await?
                .min(counts.scheduled);
            counts.active += deferred;
            counts.scheduled -= deferred;
        }
        Ok(counts)
    }
}
