//! The actions that create, list, describe, change, purge and delete queues.

use duramen_metadata::{Queue as QueueDefinition, Settings};
use duramen_queue::Start;
use duramen_queue::keys;
use serde_json::{Value, json};

use crate::attributes::{self, Queue, TIMES, label};
use crate::call::Call;
use crate::error::{Code, Failure, invalid};
use crate::format::{self, NAME_RULE, Parameters, Texts, is_name, required, unless_empty, within};
use crate::{limits, policies};

/// The attributes that count visible, leased and delayed messages.
const COUNTS: [&str; 3] = [
    "ApproximateNumberOfMessages",
    "ApproximateNumberOfMessagesNotVisible",
    "ApproximateNumberOfMessagesDelayed",
];

impl Call {
    pub(crate) async fn create_queue(&self, request: &Parameters) -> Result<Value, Failure> {
        let name = request.queue_name.as_str();
        let stem = name.strip_suffix(".fifo");
        if !is_name(stem.unwrap_or(name)) || name.len() > limits::NAME_BYTES_MAX {
            return Err(invalid(format!("QueueName {NAME_RULE}, and may end with .fifo")));
        }
        let is_fifo = stem.is_some();
        if is_fifo && !request.attributes.contains_key("FifoQueue") {
            return Err(invalid("a name with .fifo needs the attribute FifoQueue"));
        }
        if !is_fifo
            && request.attributes.get("FifoQueue").is_some_and(|it| it.eq_ignore_ascii_case("true"))
        {
            return Err(invalid("the name of a FIFO queue must end with .fifo"));
        }
        let requested = attributes::to_settings(&request.attributes, is_fifo)?;
        self.check_redrive(name, &requested, is_fifo).await?;
        let mut settings = attributes::defaults(is_fifo);
        settings.extend(requested.clone());
        settings.extend(attributes::tag_settings(&request.tags)?);
        settings.extend(TIMES.map(|it| self.timestamp(it)));
        if !self.broker.queues().create_queue_with_topic(&self.session, name, settings).await? {
            let old = self.open(name).await?;
            if old.sources.is_empty() {
                let reason = "the queue exists without a topic: delete the queue, then create it";
                return Err(Code::QueueDeletedRecently.because(reason));
            }
            let changed = old.settings.clone().into_iter().chain(requested).collect();
            let new = Queue::new(name.to_owned(), changed, Vec::new())?;
            if old.is_fifo() != is_fifo || old.attributes("") != new.attributes("") {
                return Err(Code::QueueNameExists.because("the queue exists with other attributes"));
            }
        }
        Ok(json!({ "QueueUrl": format::queue_url(&self.base_url, name) }))
    }

    fn timestamp(&self, name: &str) -> (String, String) {
        (label(name), (self.now_ms() / 1_000).to_string())
    }

    async fn check_redrive(
        &self,
        name: &str,
        set: &Settings,
        is_fifo: bool,
    ) -> Result<(), Failure> {
        let Some(target) = keys::DEAD_LETTERS.topic(set) else {
            return Ok(());
        };
        self.broker.metadata().refresh().await?;
        match self.open_for_sending(target).await {
            Ok(queue)
                if queue
                    .label("RedriveAllowPolicy")
                    .and_then(|it| policies::allows_source(it, name))
                    == Some(false) =>
            {
                Err(invalid(format!(
                    "the RedriveAllowPolicy of {target:?} does not allow this queue"
                )))
            }
            Ok(queue) if queue.is_fifo() == is_fifo && target != name => Ok(()),
            Ok(_) => Err(invalid("the dead-letter queue must be another queue of the same type")),
            Err(failure) if failure.code == Code::QueueDoesNotExist => {
                Err(invalid(format!("the dead-letter queue {target:?} does not exist")))
            }
            Err(failure) => Err(failure),
        }
    }

    pub(crate) async fn delete_queue(&self, request: &Parameters) -> Result<Value, Failure> {
        self.broker.queues().delete_queue_with_topic(&self.session, &request.queue()?).await?;
        Ok(json!({}))
    }

    pub(crate) async fn purge_queue(&self, request: &Parameters) -> Result<Value, Failure> {
        let name = request.queue()?;
        self.broker
            .queues()
            .reset_queue(&self.session, &name, |_| Some(Start::Latest), Some(0))
            .await?;
        Ok(json!({}))
    }

    pub(crate) async fn queue_url(&self, request: &Parameters) -> Result<Value, Failure> {
        let queue = self.open(required("QueueName", &request.queue_name)?).await?;
        self.broker.metadata().spread_queue(&queue.name).await;
        Ok(json!({ "QueueUrl": format::queue_url(&self.base_url, &queue.name) }))
    }

    pub(crate) fn list_queues(&self, request: &Parameters) -> Result<Value, Failure> {
        let is_listed =
            |queue: &QueueDefinition| queue.name.starts_with(&request.queue_name_prefix);
        let (urls, next) = self.list(request, is_listed)?;
        Ok(with_token(unless_empty("QueueUrls", urls), next))
    }

    pub(crate) async fn list_sources(&self, request: &Parameters) -> Result<Value, Failure> {
        let target = self.open(&request.queue()?).await?.name;
        let is_listed =
            |it: &QueueDefinition| keys::DEAD_LETTERS.topic(&it.settings) == Some(&target);
        let (urls, next) = self.list(request, is_listed)?;
        Ok(with_token(json!({ "queueUrls": urls }), next))
    }

    /// Returns a page of URLs, and the token of the next page.
    fn list(
        &self,
        request: &Parameters,
        is_listed: impl Fn(&QueueDefinition) -> bool,
    ) -> Result<(Vec<String>, Option<String>), Failure> {
        let most = within("MaxResults", request.max_results, 1..=limits::LISTED_QUEUES_MAX)?;
        let count = most.unwrap_or(limits::LISTED_QUEUES_MAX);
        let (queues, has_more) = self.broker.queues().select_queues(
            &self.session,
            &request.next_token,
            count,
            is_listed,
        )?;
        let next = queues.last().filter(|_| has_more).map(|queue| queue.name.clone());
        Ok((queues.iter().map(|it| format::queue_url(&self.base_url, &it.name)).collect(), next))
    }

    pub(crate) async fn queue_attributes(&self, request: &Parameters) -> Result<Value, Failure> {
        let (queue, names) = (self.open(&request.queue()?).await?, &request.attribute_names);
        let is_wanted = |name: &str| names.iter().any(|it| it == "All" || it == name);
        let mut all = queue.attributes(&self.region);
        if COUNTS.into_iter().any(is_wanted) {
            let counts = self.count(&queue.name).await?;
            all.extend(COUNTS.into_iter().zip(counts).map(|(it, n)| (it.into(), n.to_string())));
        }
        let is_known =
            |it: &str| it == "All" || all.contains_key(it) || attributes::is_optional(it);
        if let Some(name) = names.iter().find(|name| !is_known(name)) {
            return Err(Code::InvalidAttributeName.because(format!("unknown attribute {name:?}")));
        }
        all.retain(|name, _| is_wanted(name));
        Ok(unless_empty("Attributes", Value::from_iter(all)))
    }

    /// Returns the numbers of visible, leased and delayed messages.
    pub(crate) async fn count(&self, name: &str) -> Result<[u64; 3], Failure> {
        let [mut visible, mut leased, mut delayed] = [0_u64; 3];
        for it in self.broker.queues().survey_queue(&self.session, name).await? {
            visible =
                [it.backlog, it.ready, it.parked].into_iter().fold(visible, u64::saturating_add);
            leased = leased.saturating_add(it.leased);
            delayed = delayed.saturating_add(it.waiting);
        }
        Ok([visible, leased, delayed])
    }

    pub(crate) async fn set_attributes(&self, request: &Parameters) -> Result<Value, Failure> {
        self.store_attributes(&self.open(&request.queue()?).await?, &request.attributes).await
    }

    pub(crate) async fn store_attributes(
        &self,
        queue: &Queue,
        values: &Texts,
    ) -> Result<Value, Failure> {
        let mut set = attributes::to_settings(values, queue.is_fifo())?;
        self.check_redrive(&queue.name, &set, queue.is_fifo()).await?;
        if values.contains_key("RedrivePolicy") {
            self.broker.queues().lift_delivery_limit(&mut set);
        }
        set.extend([self.timestamp(TIMES[1])]);
        self.alter(&queue.name, set, Vec::new()).await?;
        Ok(json!({}))
    }

    pub(crate) async fn change_tags(&self, request: &Parameters) -> Result<Value, Failure> {
        let unset = request.tag_keys.iter().map(|key| attributes::tag_label(key)).collect();
        self.alter(&request.queue()?, attributes::tag_settings(&request.tags)?, unset).await?;
        Ok(json!({}))
    }

    pub(crate) async fn list_tags(&self, request: &Parameters) -> Result<Value, Failure> {
        Ok(unless_empty("Tags", Value::from_iter(self.open(&request.queue()?).await?.tags())))
    }
}

fn with_token(mut response: Value, token: Option<String>) -> Value {
    if let Some(token) = token {
        response["NextToken"] = token.into();
    }
    response
}
