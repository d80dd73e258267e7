//! Reports the node's state to systemd, for units with `Type=notify`.

use std::sync::Arc;

use duramen_broker::Broker;
use sd_notify::NotifyState;

use crate::limits;

/// Reports what the node is waiting for, and then that it is ready.
pub(super) async fn until_ready(broker: Arc<Broker>) {
    let mut reported = String::new();
    while let Err(reason) = broker.ready() {
        if reason != reported {
            // The reason may quote another node, and a new line would start another assignment.
            send(&[NotifyState::Status(&reason.replace('\n', " "))]);
            reported = reason;
        }
        tokio::time::sleep(limits::HEALTH_INTERVAL).await;
    }
    send(&[NotifyState::Ready, NotifyState::Status("ready")]);
}

pub(super) fn stopping() {
    send(&[NotifyState::Stopping, NotifyState::Status("handing over to the other nodes")]);
}

/// Does nothing unless `NOTIFY_SOCKET` is set.
fn send(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!(%error, "could not notify the service manager");
    }
}
