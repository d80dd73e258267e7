//! The sending side of a channel: numbers its transfers, and keeps within the client's window.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use duramen_env::panics::lock;
use fe2o3_amqp_types::definitions::{Handle, Role};
use fe2o3_amqp_types::messaging::DeliveryState;
use fe2o3_amqp_types::performatives::{Begin, Disposition, End, Flow, Transfer};
use serde::Serialize;
use tokio::sync::Notify;

use super::Client;
use crate::format::TRANSFER_OVERHEAD;
use crate::limits;
use crate::memory::Share;

/// The credit of links limits the client, so the window is wide. Every `flow` opens it again.
const WINDOW: u32 = 1 << 30;

pub(crate) struct Channel {
    pub(crate) client: Arc<Client>,
    /// The same in both directions.
    pub(crate) number: u16,
    state: Mutex<State>,
    window_opened: Notify,
    /// The next delivery id. Its holder sends all frames of one message.
    next_delivery: tokio::sync::Mutex<u32>,
    _charge: Share,
}

#[derive(Default)]
struct State {
    next_incoming: u32,
    next_outgoing: u32,
    window: u32,
    handles: BTreeSet<u32>,
    next_handle: u32,
    handle_count: u32,
    has_ended: bool,
}

/// The state of a link in a `flow`.
#[derive(Clone, Copy)]
pub(crate) struct LinkFlow {
    pub(crate) handle: u32,
    pub(crate) count: u32,
    pub(crate) credit: u32,
    pub(crate) drain: bool,
}

/// Returns what remains of an allowance that began at `since`. The numbers wrap around.
pub(crate) const fn remaining(allowed: u32, since: u32, now: u32) -> u32 {
    let used = now.wrapping_sub(since);
    if used.cast_signed() < 0 { allowed } else { allowed.saturating_sub(used) }
}

impl Channel {
    /// Answers a client's `begin`.
    pub(crate) fn begin(
        client: &Arc<Client>,
        number: u16,
        theirs: &Begin,
        charge: Share,
    ) -> Arc<Self> {
        let handle_max = theirs.handle_max.0.min(u32::from(limits::LINKS_MAX) - 1);
        let state = State {
            next_incoming: theirs.next_outgoing_id,
            window: theirs.incoming_window,
            handle_count: handle_max + 1,
            ..State::default()
        };
        let channel = Self {
            client: Arc::clone(client),
            number,
            state: Mutex::new(state),
            window_opened: Notify::new(),
            next_delivery: tokio::sync::Mutex::new(0),
            _charge: charge,
        };
        channel.send(&Begin {
            remote_channel: Some(number),
            next_outgoing_id: 0,
            incoming_window: WINDOW,
            outgoing_window: WINDOW,
            handle_max: Handle(handle_max),
            offered_capabilities: None,
            desired_capabilities: None,
            properties: None,
        });
        Arc::new(channel)
    }

    /// Answers a client's `end`. Later frames of the channel's links are discarded.
    pub(crate) fn end(&self) {
        lock(&self.state).has_ended = true;
        self.client.outbox.send(self.number, &End { error: None }, &[]);
    }

    pub(crate) fn send(&self, performative: &impl Serialize) {
        self.send_in(&lock(&self.state), performative, &[]);
    }

    fn send_in(&self, state: &State, performative: &impl Serialize, payload: &[u8]) {
        if !state.has_ended {
            self.client.outbox.send(self.number, performative, payload);
        }
    }

    pub(crate) fn take_handle(&self) -> Option<u32> {
        let State { handles, next_handle, handle_count, .. } = &mut *lock(&self.state);
        let handle =
            (*next_handle..*handle_count).chain(0..*next_handle).find(|it| handles.insert(*it))?;
        *next_handle = handle + 1;
        Some(handle)
    }

    pub(crate) fn free_handle(&self, handle: u32) {
        lock(&self.state).handles.remove(&handle);
    }

    pub(crate) fn count_incoming(&self) {
        let mut state = lock(&self.state);
        state.next_incoming = state.next_incoming.wrapping_add(1);
    }

    pub(crate) fn take_window(&self, flow: &Flow) {
        let mut state = lock(&self.state);
        state.window = remaining(
            flow.incoming_window,
            flow.next_incoming_id.unwrap_or(0),
            state.next_outgoing,
        );
        self.window_opened.notify_one();
    }

    pub(crate) fn flow(&self, link: Option<LinkFlow>) {
        let state = lock(&self.state);
        let flow = Flow {
            next_incoming_id: Some(state.next_incoming),
            incoming_window: WINDOW,
            next_outgoing_id: state.next_outgoing,
            outgoing_window: WINDOW,
            handle: link.map(|it| Handle(it.handle)),
            delivery_count: link.map(|it| it.count),
            link_credit: link.map(|it| it.credit),
            available: None,
            drain: link.is_some_and(|it| it.drain),
            echo: false,
            properties: None,
        };
        self.send_in(&state, &flow, &[]);
    }

    /// Settles deliveries. Consecutive ones that were accepted share a frame.
    pub(crate) fn settle(&self, role: &Role, states: &[(u32, DeliveryState)]) {
        for run in states.chunk_by(|one, next| {
            one.0.checked_add(1) == Some(next.0) && one.1.is_accepted() && next.1.is_accepted()
        }) {
            let [(first, state), rest @ ..] = run else { continue };
            self.send(&Disposition {
                role: role.clone(),
                first: *first,
                last: rest.last().map(|it| it.0),
                settled: true,
                state: Some(state.clone()),
                batchable: false,
            });
        }
    }

    /// Sends a message. `announce` gets its delivery id before the client does.
    pub(crate) async fn transfer(
        &self,
        handle: u32,
        (tag, is_settled): (&[u8], bool),
        message: &[u8],
        announce: impl Fn(u32),
    ) {
        let mut next_delivery = self.next_delivery.lock().await;
        let id = *next_delivery;
        let parts = message.chunks(self.client.frame_bytes - TRANSFER_OVERHEAD);
        let count = parts.len();
        for (place, part) in parts.enumerate() {
            self.client.outbox.below(limits::UNWRITTEN_BYTES).await;
            while lock(&self.state).window == 0 {
                self.window_opened.notified().await;
            }
            let mut state = lock(&self.state);
            if place == 0 && !state.has_ended {
                *next_delivery = id.wrapping_add(1);
                announce(id);
            }
            (state.window, state.next_outgoing) =
                (state.window.saturating_sub(1), state.next_outgoing.wrapping_add(1));
            let transfer = Transfer {
                handle: Handle(handle),
                delivery_id: Some(id),
                delivery_tag: Some(tag.to_vec().into()),
                message_format: Some(0),
                settled: Some(is_settled),
                more: place + 1 < count,
                rcv_settle_mode: None,
                state: None,
                resume: false,
                aborted: false,
                // Python's client needs all fields, and the codec omits defaults at the end.
                batchable: true,
            };
            self.send_in(&state, &transfer, part);
        }
    }
}
