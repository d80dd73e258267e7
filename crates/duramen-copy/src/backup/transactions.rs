//! Waits a limited time for the open transactions of all partitions together.
//!
//! A group or a queue may have finished work whose results lie behind an open transaction. So a
//! backup is complete only if it reaches the high watermark.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use duramen_client::{Client, NamedPartition, TransactionDescription};
use duramen_command::error::CliError;
use duramen_env::Env;
use duramen_proto::v1::DescribePartitionResponse as LogState;
use duramen_report::shell::duramen;
use duramen_types::Timestamp;
use tokio::time::{Instant, sleep, timeout};

use super::SaveOptions;
use super::copy::Copier;
use super::progress::Progress;
use crate::limits;

const OFFER: &str = "--last-stable saves the partition up to this transaction";

/// The high watermark that a backup must reach. All are read before the first wait, so transactions
/// that begin later delay nothing.
#[derive(Clone, Copy)]
pub(super) struct End {
    pub(super) offset: u64,
    pub(super) seen_at: Instant,
}

pub(super) struct Waiter<'a> {
    client: &'a Client,
    env: &'a Env,
    progress: &'a Progress,
    patience: Duration,
    may_leave_out: bool,
    /// The producers whose transactions have outlasted a wait, so that other partitions need none.
    stuck: RefCell<BTreeSet<u64>>,
}

impl<'a> Waiter<'a> {
    pub(super) fn new(
        client: &'a Client,
        env: &'a Env,
        options: &SaveOptions,
        progress: &'a Progress,
    ) -> Self {
        let may_leave_out = options.last_stable;
        let default = match may_leave_out {
            true => limits::BACKUP_LAST_STABLE_WAIT,
            false => limits::BACKUP_TRANSACTION_WAIT,
        };
        let patience = options.transaction_wait.unwrap_or(default);
        Self { client, env, progress, patience, may_leave_out, stuck: RefCell::default() }
    }

    /// Returns the state of a partition after its transactions before `end` have ended. With
    /// `--last-stable`, some may still be open.
    pub(super) async fn wait(
        &self,
        copier: &Copier<'_>,
        partition: &NamedPartition,
        end: End,
    ) -> Result<LogState, CliError> {
        let mut log = copier.state(partition).await?;
        let mut is_named = false;
        while log.last_stable_offset < end.offset {
            if log.open_producer_id.is_some_and(|id| self.stuck.borrow().contains(&id)) {
                break;
            }
            if end.seen_at.elapsed() >= self.patience {
                let text = self.explain(partition, &log).await;
                if !self.may_leave_out {
                    let options = format!("{OFFER}, and --transaction-wait waits longer");
                    return Err(CliError::Failed(format!("{text}; {options}")));
                }
                self.progress.note(&text);
                self.stuck.borrow_mut().extend(log.open_producer_id);
                break;
            }
            if !is_named
                && !self.may_leave_out
                && end.seen_at.elapsed() >= limits::BACKUP_QUIET_WAIT
            {
                let text = self.explain(partition, &log).await;
                let patience = humantime::format_duration(self.patience);
                self.progress.note(&format!("waiting up to {patience}: {text}; {OFFER}"));
                is_named = true;
            }
            sleep(limits::BACKUP_STABLE_INTERVAL).await;
            log = copier.state(partition).await?;
        }
        Ok(log)
    }

    /// Names the oldest open transaction, as far as the user may see it and its coordinator answers.
    async fn explain(&self, partition: &NamedPartition, log: &LogState) -> String {
        let admin = self.client.admin();
        let listed = timeout(limits::BACKUP_QUIET_WAIT, Box::pin(admin.list_transactions())).await;
        let mut listed = listed.into_iter().flatten().flatten();
        let open = listed.find(|it| Some(it.producer_id) == log.open_producer_id);
        let place = format!("{partition} at offset {}", log.last_stable_offset);
        match open {
            Some(open) => describe(&open, &place, self.env.clock.now()),
            None => format!("an open transaction holds back {place}: see `duramen txn list`"),
        }
    }
}

fn describe(open: &TransactionDescription, place: &str, now: Timestamp) -> String {
    let (id, state) = (&open.transactional_id, &open.state);
    let age = Duration::from_secs(now.millis_since(open.started_at) / 1_000);
    let [age, timeout] = [age, open.timeout].map(humantime::format_duration);
    // The cluster ends the transactions of pipelines itself.
    let advice = match state == "open" && !id.starts_with("__duramen_group/") {
        true => format!("abort it with `{}`", duramen("txn abort").operand(id)),
        false => "see `duramen doctor`".to_owned(),
    };
    format!(
        "the transaction of {id:?} ({state}, age {age}, timeout {timeout}) holds back {place}: \
         {advice}"
    )
}
