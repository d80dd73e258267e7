//! Evaluates the rules of subscriptions for their queues, on the records of any protocol.

use std::sync::Arc;

use duramen_broker::labels::servicebus::entity_settings;
use duramen_broker::{PlainRecord, Readdress, RuleLanguage};
use duramen_env::Env;
use duramen_metadata::{Queue, Settings, State, Topic};
use duramen_queue::{Candidate, Rule, Selected, headers, keys};
use duramen_types::Timestamp;

use crate::entity::settings::has_keyed_ids;
use crate::entity::{DEAD_LETTERS, NAME, SUBSCRIPTIONS, topic_of, topic_ttl_ms};
use crate::message::{Message, recipients};
use crate::rules::evaluate::Sources;
use crate::rules::store::checked_label;
use crate::rules::{Cache, apply, format, text};

/// Returns the language of Service Bus's rules, which the broker of every node needs.
pub fn rule_language(env: &Env) -> Arc<dyn RuleLanguage> {
    Arc::new(Language { env: env.clone(), cache: Cache::default() })
}

struct Language {
    env: Env,
    cache: Cache,
}

impl std::fmt::Debug for Language {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Service Bus")
    }
}

impl RuleLanguage for Language {
    fn has_rules(&self, queue: &Queue) -> bool {
        let Some((_, own)) = queue.name.split_once(SUBSCRIPTIONS) else { return false };
        let is_subscription = queue.settings.contains_key(NAME)
            || keys::FILTER.is(&queue.settings, &recipients::filter_of(own))
            || format::texts(&queue.settings).next().is_some();
        is_subscription && !own.ends_with(DEAD_LETTERS)
    }

    fn rules_of(&self, queue: &Queue) -> Vec<Rule> {
        let rules = format::texts(&queue.settings).map(|(name, text)| Rule {
            name: name.to_owned(),
            text: text.to_owned(),
            has_action: serde_json::from_str(text)
                .is_ok_and(|it: format::Rule| it.action.is_some()),
        });
        rules.collect()
    }

    fn check(&self, rule: &Rule) -> Result<(), String> {
        crate::rules::check(&rule.text)
    }

    fn check_size(&self, rules: &[Rule]) -> Result<(), String> {
        crate::rules::check_size(rules.iter().map(|it| it.text.as_str()))
    }

    fn store(
        &self,
        queue: &str,
        settings: &Settings,
        (name, text): (&str, &str),
    ) -> Result<String, String> {
        if !queue.contains(SUBSCRIPTIONS) || queue.ends_with(DEAD_LETTERS) {
            return Err(format!(
                "only a queue named TOPIC{SUBSCRIPTIONS}NAME has rules; others have a filter"
            ));
        }
        let label = checked_label(settings, name, &text::parse(text)?);
        label.map(|(_, value)| value).map_err(|failure| failure.text)
    }

    fn show(&self, stored: &str) -> String {
        text::show(stored)
    }

    fn select(&self, topic: &Topic, candidate: &Candidate<'_>, work: &mut usize) -> Selected {
        let Candidate { queue, record, append_time, .. } = *candidate;
        if recipients::is_marked(record) {
            return if recipients::names(record, queue) {
                Selected::Unchanged
            } else {
                Selected::Nothing
            };
        }
        let texts = candidate.rules.iter().map(|it| (it.name.as_str(), it.text.as_str()));
        let (rules, parsing) = self.cache.get(queue, texts, &*self.env.random);
        let mut selected = apply(&rules, record, &Arrival { env: &self.env, append_time }, work);
        *work += parsing;
        if let Selected::Copies(first, further) = &mut selected {
            for copy in further.iter_mut().chain([first]) {
                headers::limit_ttl(copy, topic_ttl_ms(topic));
                recipients::mark(copy, [queue]);
            }
        }
        selected
    }

    fn keeps_marks(&self, queue: &str, topic: &str) -> bool {
        // A dead letter that is sent back is only for its own subscription.
        let entity = queue.strip_suffix(DEAD_LETTERS).unwrap_or(queue);
        topic == topic_of(entity) || topic == topic_of(&format!("{entity}{DEAD_LETTERS}"))
    }

    fn unmark(&self, record: &mut PlainRecord) {
        recipients::unmark(record);
    }

    fn open(&self, state: &State, topic: &Topic) -> Readdress {
        let settings = entity_settings(state, topic);
        let is_topic = topic.settings.contains_key(NAME);
        let has_keyed_ids = has_keyed_ids(if is_topic { &topic.settings } else { settings });
        let ttl_ms = topic_ttl_ms(topic);
        Box::new(move |record| {
            recipients::unmark(record);
            headers::limit_ttl(record, ttl_ms);
            if has_keyed_ids
                || record.header(headers::MESSAGE_ID).is_some_and(|it| it.contains(&b'#'))
            {
                let message = Message::as_sent(record);
                message.change_record(&message.with_keyed_id(has_keyed_ids), record);
            }
        })
    }
}

/// Shows rules the time at which their message was stored.
struct Arrival<'a> {
    env: &'a Env,
    append_time: Timestamp,
}

impl Sources for Arrival<'_> {
    fn now_ms(&self) -> i64 {
        self.append_time.as_millis()
    }

    fn new_id(&self) -> String {
        duramen_broker::random_id(&*self.env.random)
    }
}
