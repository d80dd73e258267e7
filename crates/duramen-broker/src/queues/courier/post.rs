//! Ends routed dead letters, and stores their copies.
//!
//! A copy usually enters the partition's outbox in the entry that ends its dead letter, so it arrives once.
//! The others are stored before that entry, and a failure repeats them: those from or for a queue in
//! memory, those that are too large for a call, and all below feature level 14.

use duramen_boxed::boxed;
use duramen_env::planted::{Planted, is_planted};
use duramen_queue::limits::SETTLE_BYTES_MAX;
use duramen_queue::{Call, Output, Passed, Reply};
use duramen_types::{FeatureLevel, Offset};
use tokio::time::{Instant, sleep};

use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;
use crate::log::publish::destination;
use crate::queues::copies::Copies;
use crate::queues::letters::Parcel;
use crate::queues::sources::{OpenQueue, Source};

/// More than the headers that a copy gets for its queue.
const TERMS_BYTES: usize = 512;

/// After waiting this long for room, the dead letters are routed again.
const ROOM_WAIT: std::time::Duration = std::time::Duration::from_secs(300);

pub(super) struct Post<'a> {
    open: OpenQueue<'a>,
    source: &'a Source,
    writer: &'a Session,
    has_outbox: bool,
    passed: Vec<Passed>,
    direct: Copies,
    /// An upper bound of the size of all copies.
    bytes: usize,
    /// What they count against the writer's quota.
    cost: usize,
}

impl<'a> Post<'a> {
    pub(super) fn new(open: OpenQueue<'a>, source: &'a Source, writer: &'a Session) -> Self {
        let has_outbox = open.queue.holder.is_none()
            && open.local.metadata().level() >= FeatureLevel::FOURTEEN
            && !is_planted(Planted::DiscardBeforeCopy);
        Self {
            open,
            source,
            writer,
            has_outbox,
            passed: Vec::new(),
            direct: Copies::default(),
            bytes: 0,
            cost: 0,
        }
    }

    #[boxed]
    pub(super) async fn add(&mut self, offset: Offset, parcel: Parcel) -> Result<(), BrokerError> {
        let Parcel { record, recipients } = parcel;
        let bytes = (record.memory_bytes() + TERMS_BYTES) * recipients.len();
        if self.bytes + bytes > SETTLE_BYTES_MAX {
            self.send().await?;
        }
        let fits = bytes <= SETTLE_BYTES_MAX;
        if self.has_outbox && !fits {
            // These copies should not overtake the earlier ones.
            self.open
                .await_summaries(std::slice::from_ref(self.source), |it| it.outbox_bytes == 0)
                .await;
        }
        self.bytes += bytes;
        self.cost += record.memory_bytes() * recipients.len().max(1);
        let has_route = !recipients.is_empty();
        let mut outputs = Vec::new();
        let mut direct = Vec::new();
        for (recipient, target) in recipients {
            match &target.topic {
                Some(topic) if self.has_outbox && fits => outputs.push(Output {
                    destination: destination(topic)
                        .partition_for(&record, self.source.id.partition),
                    record: target.copy(&record, recipient.terms),
                }),
                _ => direct.push(recipient),
            }
        }
        self.open.queues.add_copies(self.writer, &mut self.direct, record, &direct)?;
        self.passed.push(Passed { offset, outputs, has_route });
        Ok(())
    }

    #[boxed]
    pub(super) async fn send(&mut self) -> Result<(), BrokerError> {
        let passed = std::mem::take(&mut self.passed);
        let mut direct = std::mem::take(&mut self.direct);
        self.bytes = 0;
        if passed.is_empty() {
            return Ok(());
        }
        self.writer.writes().pay(std::mem::take(&mut self.cost)).await;
        let end = if self.has_outbox {
            Call::PassOn(passed)
        } else {
            // No node has the id 0, so the claim continues.
            Call::Discard { claimant: 0, offsets: passed.iter().map(|it| it.offset).collect() }
        };
        if is_planted(Planted::DiscardBeforeCopy) {
            self.open.call(self.source, end.clone()).await?;
        }
        // A new claim would repeat the copies that are stored already.
        let started = Instant::now();
        while let Some((error, _)) =
            self.open.queues.store_copies(self.writer, &mut direct, &|| {}).await.pop()
        {
            self.pause(started, error).await?;
        }
        while self.open.call(self.source, end.clone()).await? == Reply::Available(false) {
            self.pause(started, BrokerError::QueueFull).await?;
        }
        Ok(())
    }

    /// Waits for room at a destination. Returns any other error.
    async fn pause(&self, started: Instant, error: BrokerError) -> Result<(), BrokerError> {
        if !matches!(error, BrokerError::QueueFull | BrokerError::DiskFull)
            || started.elapsed() > ROOM_WAIT
        {
            return Err(error);
        }
        if started.elapsed() > limits::HELD_RETRY {
            tracing::warn!(
                queue = self.open.queue.name,
                "could not dead-letter yet, because a destination is full or unavailable"
            );
        }
        sleep(started.elapsed().clamp(limits::FORWARD_RETRY, limits::HELD_RETRY)).await;
        Ok(())
    }
}
