//! The context of an admitted request. The modules of the actions add its methods.

use std::sync::{Arc, Mutex};

use duramen_broker::{Broker, QueueEdit, Session};
use duramen_env::Env;
use duramen_metadata::Settings;
use duramen_net::Account;
use tokio::time::Instant;

use crate::attributes::Queue;
use crate::error::{Code, Failure};

#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) session: Session,
    pub(crate) account: Account,
    /// The start of the URLs of queues.
    pub(crate) base_url: String,
    pub(crate) region: String,
    /// The header `X-Amzn-Trace-Id`.
    pub(crate) trace: Option<String>,
    /// When the last publish of SNS began to wait for the newest metadata.
    pub(crate) refreshed: Arc<Mutex<Option<Instant>>>,
}

impl Call {
    pub(crate) async fn open(&self, name: &str) -> Result<Queue, Failure> {
        let (definition, sources) = self.broker.queues().find_queue(&self.session, name).await?;
        Queue::new(definition.name, definition.settings, sources)
    }

    /// Opens a queue with all earlier changes of its attributes.
    pub(crate) async fn open_fresh(&self, name: &str) -> Result<Queue, Failure> {
        self.broker.metadata().refresh().await?;
        self.open(name).await
    }

    /// Opens a queue that receives what is stored in the topic with its name.
    pub(crate) async fn open_for_sending(&self, name: &str) -> Result<Queue, Failure> {
        let queue = self.open(name).await?;
        if !queue.sources.iter().any(|source| *source.topic == *name) {
            let reason = format!("queue {name:?} does not read the topic with its name");
            return Err(Code::UnsupportedOperation.because(reason));
        }
        Ok(queue)
    }

    pub(crate) async fn alter(
        &self,
        name: &str,
        set: Settings,
        unset: Vec<String>,
    ) -> Result<(), Failure> {
        let edit = QueueEdit { name: name.to_owned(), set, unset, ..QueueEdit::default() };
        self.broker.queues().alter_queue(&self.session, edit).await?;
        Ok(())
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.broker.now().as_millis()
    }
}
