//! Below feature level 14, a send applies the rules and the forwarding itself.
//!
//! It marks the results, so that a queue which has the new level a moment sooner does not repeat that.

use std::sync::Arc;

use duramen_env::Boxed;
use duramen_metadata::Queue;

use super::Router;
use super::target::Target;
use crate::error::Failure;
use crate::message::Message;
use crate::node::Node;
use crate::rules::evaluate::Sources;
use crate::rules::{Evaluation, Program, Rules, format};

impl Sources for Node {
    fn now_ms(&self) -> i64 {
        self.broker.now().as_millis()
    }

    fn new_id(&self) -> String {
        duramen_broker::random_id(&*self.env.random)
    }
}

impl Router<'_, '_> {
    pub(super) async fn add(
        &mut self,
        target: &Target,
        message: &Message,
        hops: usize,
    ) -> Result<(), Failure> {
        if let Some(next) = self.targets.next_hop(target.queue.as_deref(), hops)? {
            return self.forward(&next, message, hops).await;
        }
        if hops == 0 {
            target.check_session(message)?;
        }
        let before = self.records.len();
        let mut recipients = Vec::new();
        for queue in &target.subscriptions {
            let (rules, work) = self.rules_of(queue);
            // The cache may drop them while they are in use.
            self.work.held_bytes += rules.memory_bytes;
            self.spend(work).await?;
            if self.apply(target, queue, &rules, message, hops).await? {
                recipients.push(&**queue);
            }
            self.work.held_bytes -= rules.memory_bytes;
        }
        let is_needed = !recipients.is_empty() || target.has_other_readers || target.is_compacted;
        if !is_needed && self.records.len() > before {
            return Ok(());
        }
        let is_for_all =
            recipients.len() == target.subscriptions.len() && self.records.len() == before;
        self.store(target, message, (!is_for_all).then_some(&recipients)).await
    }

    fn forward<'f>(
        &'f mut self,
        next: &'f Target,
        message: &'f Message,
        hops: usize,
    ) -> Boxed<'f, Result<(), Failure>> {
        Box::pin(self.add(next, message, hops + 1))
    }

    /// Returns the rules of a subscription, and the work of finding or parsing them.
    fn rules_of(&self, queue: &Queue) -> (Arc<Rules>, usize) {
        self.node.rules.get(&queue.name, format::texts(&queue.settings), &*self.node.env.random)
    }

    /// Adds what a subscription copies and forwards. Returns whether it gets the topic's own record.
    async fn apply(
        &mut self,
        target: &Target,
        queue: &Queue,
        rules: &Rules,
        message: &Message,
        hops: usize,
    ) -> Result<bool, Failure> {
        let mut is_recipient = false;
        for rule in &rules.filters {
            if self.matches(rule, message).await? {
                match self.targets.next_hop(Some(queue), hops)? {
                    Some(next) => self.forward(&next, message, hops).await?,
                    None => is_recipient = true,
                }
                break;
            }
        }
        for rule in &rules.actions {
            if !self.matches(rule, message).await? {
                continue;
            }
            let next = self.targets.next_hop(Some(queue), hops)?;
            if next.is_none() && !self.may_copy(queue, target)? {
                return Ok(true);
            }
            let mut evaluation = Evaluation::new(self.node);
            let copy = rule.copy(message, &mut evaluation);
            self.hold(copy.memory_bytes).await?;
            self.spend(evaluation.work()).await?;
            match next {
                Some(next) => self.forward(&next, &copy, hops).await?,
                None => self.store(target, &copy, Some(&[queue])).await?,
            }
            self.work.held_bytes -= copy.memory_bytes;
        }
        Ok(is_recipient)
    }

    async fn matches(&mut self, rule: &Program, message: &Message) -> Result<bool, Failure> {
        let mut evaluation = Evaluation::new(self.node);
        let matches = rule.matches(message, &mut evaluation);
        self.spend(evaluation.work()).await?;
        Ok(matches)
    }

    /// In a compacted topic, a copy would replace a value, or be removed before it is received.
    fn may_copy(&self, queue: &Queue, target: &Target) -> Result<bool, Failure> {
        let queues = self.node.broker.queues();
        Ok(!target.is_compacted && queues.labels_may_write(queue, &target.topic.name)?)
    }
}
