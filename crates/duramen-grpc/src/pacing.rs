//! Measures the messages of clients, and paces the requests of a produce stream.

use std::time::Duration;

use duramen_auth::limits::BURST;
use duramen_broker::{Broker, BrokerError, Meter, Session};
use duramen_proto::v1;
use prost::Message;
use tokio::time::Instant;

/// Returns the size of a message on the wire, or 0 if nothing is counted.
pub(crate) fn size(meter: Meter<'_>, message: &impl Message) -> usize {
    if meter.is_on() { message.encoded_len() } else { 0 }
}

/// Delays the requests of a produce stream.
///
/// Unread requests age behind a delayed one. After their timeout, the client would send them again
/// and spend its quota on duplicates. Therefore, when the delays add up to half of a request's
/// timeout, the stream rejects its backlog. It does so sooner if requests hold much of the node's
/// memory. Without timeouts, requests are only delayed.
#[derive(Default)]
pub(crate) struct ProducePacer {
    /// The sum of the recent delays, and the end of the last one.
    delayed: Option<(Duration, Instant)>,
    rejects_until: Option<Instant>,
}

impl ProducePacer {
    pub(crate) async fn admit(
        &mut self,
        broker: &Broker,
        session: &Session,
        request: &v1::ProduceRequest,
    ) -> Result<(), BrokerError> {
        if !session.writes().is_on() {
            return Ok(());
        }
        let now = Instant::now();
        if let Some(end) = self.rejects_until.filter(|end| now < *end) {
            return Err(BrokerError::Throttled(end - now + Meter::PATIENCE));
        }
        self.delayed.take_if(|(_, end)| now > *end + BURST);
        let patience = match request.timeout_ms {
            0 => Duration::MAX,
            _ if !broker.client_memory().has_room_to_wait(0) => Meter::PATIENCE,
            millis => Duration::from_millis(millis.into()) / 2,
        };
        for (meter, amount) in [(session.requests(), 1), (session.writes(), request.encoded_len())]
        {
            let sum = self.delayed.map_or(Duration::ZERO, |(sum, _)| sum);
            match meter.pace(amount, patience.saturating_sub(sum)).await {
                Ok(Duration::ZERO) => {}
                Ok(delay) => self.delayed = Some((sum + delay, Instant::now())),
                Err(debt) => {
                    let pause = debt.max(BURST);
                    *self = Self { delayed: None, rejects_until: Some(Instant::now() + pause / 2) };
                    return Err(BrokerError::Throttled(pause));
                }
            }
        }
        Ok(())
    }
}
