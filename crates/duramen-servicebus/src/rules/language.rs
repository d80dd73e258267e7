//! Evaluates the rules of subscriptions for their queues, on the records of any protocol.

use std::sync::Arc;

use duramen_broker::labels::CREATED_FOR;
use duramen_broker::{PlainRecord, Readdress, RuleLanguage};
use duramen_env::Env;
use duramen_metadata::{Queue, State, Topic};
use duramen_queue::{Candidate, Rule, Selected, headers, keys};
use duramen_types::Timestamp;

use super::evaluate::Sources;
use super::{Cache, Evaluation, Rules, format};
use crate::entity::{DEAD_LETTERS, NAME, SUBSCRIPTIONS, check_status, topic_ttl_ms};
use crate::message::{Message, recipients};
use crate::{admin, limits, work};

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

    fn open(&self, state: &State, topic: &Topic) -> Result<Readdress, String> {
        let queue = state.queues().get(topic.settings.get(CREATED_FOR).unwrap_or(&topic.name));
        let queue = queue.filter(|it| it.topics.contains_key(&topic.id));
        let settings = queue.map_or(&topic.settings, |it| &it.settings);
        if check_status(settings, "Send").and(check_status(&topic.settings, "Send")).is_err() {
            return Err("the destination is disabled".to_owned());
        }
        let is_topic = topic.settings.contains_key(NAME);
        let has_keyed_ids = admin::has_keyed_ids(if is_topic { &topic.settings } else { settings });
        let ttl_ms = topic_ttl_ms(topic);
        Ok(Box::new(move |record| {
            recipients::unmark(record);
            headers::limit_ttl(record, ttl_ms);
            if has_keyed_ids
                || record.header(headers::MESSAGE_ID).is_some_and(|it| it.contains(&b'#'))
            {
                let message = Message::as_sent(record);
                message.change_record(&message.with_keyed_id(has_keyed_ids), record);
            }
        }))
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
        self.env.new_id()
    }
}

pub(super) fn apply(
    rules: &Rules,
    record: &PlainRecord,
    sources: &dyn Sources,
    work: &mut usize,
) -> Selected {
    if rules.accepts_all() {
        return Selected::Unchanged;
    }
    let message = Message::as_sent(record);
    let header_bytes = record.memory_bytes() - record.value.as_ref().map_or(0, |it| it.len());
    *work += work::of_memory(message.memory_bytes + header_bytes);
    let mut is_kept = false;
    let mut copies = Vec::new();
    for rule in rules.filters.iter().chain(&rules.actions) {
        if is_kept && rule.action.is_none() {
            continue;
        }
        if *work > limits::LONG_WORK {
            return Selected::Failed("the rules need too much work for this message");
        }
        let mut evaluation = Evaluation::new(sources);
        let matches = rule.matches(&message, &mut evaluation);
        *work += evaluation.work();
        is_kept |= matches && rule.action.is_none();
        if matches && rule.action.is_some() {
            let mut evaluation = Evaluation::new(sources);
            let changed = rule.copy(&message, &mut evaluation);
            let mut copy = record.clone();
            message.change_record(&changed, &mut copy);
            *work += evaluation.work() + changed.memory_bytes + header_bytes;
            copies.push(copy);
        }
    }
    match (is_kept, copies.is_empty()) {
        (false, true) => Selected::Nothing,
        (true, true) => Selected::Unchanged,
        (true, false) => Selected::Copies(record.clone(), copies),
        (false, false) => Selected::Copies(copies.remove(0), copies),
    }
}
