//! Draws settings, records and calls.

use super::*;

const WORKERS: [&str; 4] = ["ann", "ann", "bob", "cy"];
const KEYS: [&str; 5] = ["a", "a", "a", "b", "c"];

pub(super) struct Dice {
    random: SeededRandom,
    /// The kind of outcome that this run prefers, so that some runs go deep in each direction.
    favorite: u64,
}

impl Dice {
    pub(super) fn new(seed: u64) -> Self {
        let random = SeededRandom::new(seed);
        Self { favorite: random.below(14), random }
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    pub(super) fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn any<T: Clone>(&self, items: &[T]) -> Option<T> {
        items.get(usize::try_from(self.below(items.len() as u64)).unwrap()).cloned()
    }

    pub(super) fn pick<T: Clone>(&self, items: &[T]) -> T {
        self.any(items).unwrap()
    }

    pub(super) fn rules(&self) -> Rules {
        // Many settings exclude these two, which would be rare if they were drawn later.
        let first = self.pick(&[
            ("sessions", "on"),
            ("order", "key"),
            ("order", "none"),
            ("order", "none"),
            ("order", "none"),
        ]);
        let mut rules = Rules::default().with(first.0, first.1);
        for Setting { name, .. } in DELIVERY_SETTINGS {
            let values = rules::values(name);
            let new = rules.with(name, self.pick(values));
            assert_eq!(Policy::parse("billing", &new.explicit()).is_ok(), new.is_valid());
            let is_set = name == "lease" || self.below(values.len() as u64 + 2) >= 2;
            // Forwarding leaves nothing for the workers.
            let is_skipped = name == "forward" && !self.one_in(4);
            if is_set && !is_skipped && new.is_valid() {
                rules = new;
            }
        }
        rules
    }

    pub(super) fn record(&self, model: &Model) -> PlainRecord {
        if self.one_in(80) {
            return record(&"x".repeat(state::BYTES_MAX + 1));
        }
        let soon = (START.as_millis().cast_unsigned() + model.now + self.below(900)).to_string();
        let times = ["0", "x", "100", "500", "1000", "2500"];
        let fields: [(&str, u64, &[&str]); 11] = [
            ("key", 85, &KEYS),
            ("group", 80, &KEYS),
            ("type", 15, &["spam", "order"]),
            ("message-id", 30, &["1", "2"]),
            ("reply-to", 25, &["out", "secret", "missing"]),
            ("delay", 12, &times),
            ("deliver-at", 5, &[&soon]),
            ("ttl", 20, &times),
            ("duramen-postpone", 6, &times),
            ("duramen-priority", 35, &["1", "2", "300", "-1"]),
            ("duramen-immediate", 4, &[""]),
        ];
        let present = fields.iter().filter(|(_, percent, _)| self.below(100) < *percent);
        let words: Vec<_> =
            present.map(|(name, _, values)| format!("{name}={}", self.pick(values))).collect();
        let value = format!("{:.<1$}", model.log_end(), self.pick(&[5, 20, 40]));
        PlainRecord { value: Some(value.into()), ..record(&words.join(" ")) }
    }

    fn outcome(&self, model: &Model) -> Answer {
        let text = self.below(1_000_000).to_string();
        if model.rules.has_sessions() && self.one_in(4) {
            let outputs = vec![Output { destination: OUT, record: record(&text) }];
            let state = (!self.one_in(3)).then(|| text.into());
            return Outcome::Step(Box::new(Step { state, number: 0, outputs, reply: None }));
        }
        let length = ms(self.pick(&[0, 1_000, 2_500]));
        match if self.one_in(2) { self.favorite } else { self.below(14) } {
            0 => Outcome::DONE,
            1 => done_with([record(&text)]),
            2 => Outcome::Done { outputs: Vec::new(), reply: Some(record(&text).into()) },
            3 | 4 => Outcome::DoneInTurn,
            5 => retry(self.pick(&["", &text])),
            6 => Outcome::Retry { delay: Some(ms(self.pick(&[0, 0, 300]))), error: text },
            7 => reject(&text),
            8 => Outcome::Release,
            9 => Outcome::Extend(self.pick(&[None, Some(length)])),
            10 | 11 => Outcome::Resume(length),
            _ => {
                let (name, value) =
                    self.pick(&[("group", "b"), ("ttl", "4000"), ("duramen-priority", "2")]);
                let change = (name.to_owned(), self.one_in(2).then(|| value.into()));
                let fate = self.pick(&[
                    Fate::Retry,
                    Fate::Retry,
                    Fate::Defer,
                    Fate::Defer,
                    Fate::Reject(text),
                ]);
                Outcome::Return(vec![change; self.pick(&[0, 1, 1])], fate)
            }
        }
    }

    /// Settles running leases, and recent deliveries whose receipts may be stale.
    pub(super) fn settle(&self, model: &Model, receipts: &[DeliveryId]) -> Call {
        let recent = &receipts[receipts.len().saturating_sub(8)..];
        let leased = model.find(Message::is_leased);
        let settlement = |_| {
            let running = self.any(&leased).filter(|_| !self.one_in(3));
            let id = running.map(|it| model.receipt(it)).or_else(|| self.any(recent))?;
            Some(Settlement { id, outcome: self.outcome(model) })
        };
        Call::Settle((0..self.pick(&[1, 1, 3])).filter_map(settlement).collect())
    }

    /// Returns `None` instead of a second waiting call of a worker.
    pub(super) fn receive(&self, model: &Model) -> Option<Call> {
        let wait = self.pick(&[0, 0, 0, 700, 7_000]);
        let mut take = request(self.pick(&WORKERS), self.pick(&[1, 3, 6]), wait);
        take.lease = self.one_in(5).then_some(ms(1_500));
        if model.rules.has_sessions() {
            return self.session_call(model, take).map(Call::Session);
        }
        let is_waiting = |name: &str| model.waiters.values().any(|it| it.take.worker == name);
        match self.below(12) {
            0 => Some(Call::Leave(take.worker)),
            1 if !is_waiting("watcher") => Some(Call::Watch(take.wait)),
            _ if is_waiting(&take.worker) => None,
            2..5 => Some(Call::Take(take)),
            _ => {
                let demand = Demand { take, standing: Standing::default(), is_watch: false };
                Some(Call::DemandWith(demand, self.pick(&[Series::ByAge, Series::ByKey]).into()))
            }
        }
    }

    fn lock(&self, model: &Model) -> SessionLock {
        let locks = model.sessions.locks.iter();
        let mut locks: Vec<_> =
            locks.map(|(key, it)| SessionLock { name: vec![*key], token: it.token }).collect();
        if locks.is_empty() || self.one_in(10) {
            locks = model.sessions.ended.clone();
        }
        self.any(&locks).unwrap_or(SessionLock { name: b"a".into(), token: 0 })
    }

    fn session_call(&self, model: &Model, take: Take) -> Option<SessionCall> {
        if model.sessions.locks.is_empty() || self.one_in(6) {
            let name = self.one_in(3).then(|| self.pick(&KEYS).into());
            let token = self.random.next_u64();
            let lease = self.one_in(2).then_some(ms(5_000));
            return Some(SessionCall::Accept(Accept { name, token, lease, wait: ms(0) }));
        }
        let lock = self.lock(model);
        let state = self.below(1_000).to_string();
        let action = match self.below(12) {
            0 => SessionAction::Release,
            1 => SessionAction::Renew,
            2 => SessionAction::GetState,
            3 => SessionAction::SetState((!self.one_in(4)).then(|| state.into()), 0),
            _ if model.waiters.values().any(|it| it.lock.as_ref() == Some(&lock)) => return None,
            4 => SessionAction::Watch(take.wait),
            _ => {
                let arrived = model.find(|it| it.is_leased() && !self.one_in(6));
                SessionAction::Take(take, arrived.iter().map(|it| model.receipt(*it)).collect())
            }
        };
        Some(SessionCall::Held(lock, action))
    }

    pub(super) fn recall(&self, model: &Model) -> Call {
        let deferred = self.any(&model.find(|it| it.is_deferred));
        let lock = model.rules.has_sessions().then(|| self.lock(model));
        Call::Recall(vec![deferred.map_or_else(|| self.offset(model), at)], lock)
    }

    /// Returns the offset of a leased message, or one near the end of the log.
    pub(super) fn offset(&self, model: &Model) -> Offset {
        // Few series have a message that was finished early, so their first one is preferred.
        if let Some(early) =
            model.open.values().find(|it| it.lease().is_some_and(|lease| lease.is_done))
        {
            return at(model.line(early.key)[0]);
        }
        let leased = self.any(&model.find(Message::is_leased)).filter(|_| self.one_in(2));
        at(leased.unwrap_or_else(|| model.log_end().saturating_sub(self.below(10))))
    }

    pub(super) fn operator_call(&self, model: &Model) -> Call {
        let offset = self.offset(model);
        let id = self.random.next_u64();
        let action = match self.below(20) {
            0..5 => return Call::Cancel(offset),
            5 | 6 => return Call::Unschedule(offset),
            7 => return Call::Purge(Some(offset)),
            8 => return Call::Skip(Start::Offset(offset)),
            9 => return Call::Reset { to: Start::Offset(offset), request: Some(id) },
            10 | 11 => JobAction::Drop,
            12 | 13 => JobAction::MoveTo("out".to_owned()),
            14 if !model.rules.has_sessions() => {
                let action = JobAction::Resend(Resend { to: Some("out".to_owned()), rate: None });
                return Call::StartJob(Box::new(Job {
                    total: self.pick(&[1, 3, 99]),
                    ..job(id, action)
                }));
            }
            15 => return Call::Revoke(at(0)),
            _ => JobAction::Redrive,
        };
        let offsets = at(0)..self.pick(&[offset, at(u64::MAX)]);
        let selection = Selection { offsets, force: self.one_in(3), ..all_dead() };
        Call::StartJob(Box::new(Job { selection, ..job(id, action) }))
    }
}
