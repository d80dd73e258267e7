//! Pins the bytes of ledger entries and forwarded calls, and decodes damaged ones.

use std::num::NonZeroU64;

use duramen_types::{ProducerId, Sequence};
use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, any, proptest};
use proptest::sample::Index;
use serde::Serialize;

use super::sessions::{accept, held};
use super::*;
use crate::format::{
    Attachment, AttachmentKind, Change, Encoder, LedgerChange, Lock, MarkBlock, Message, Origin,
    Place, RouteChange, Run, Session, State, StoredRecord,
};
use crate::{Extras, Series};

pub(super) fn encode(changes: impl IntoIterator<Item = Change>) -> Vec<u8> {
    let mut encoder = Encoder::default();
    changes.into_iter().for_each(|change| encoder.push(change));
    encoder.finish()
}

fn hex(value: &impl Serialize) -> String {
    let bytes: Vec<u8> = postcard::to_vec(value).unwrap();
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[track_caller]
fn check<T: Serialize + std::fmt::Debug>(table: &[(T, impl AsRef<str>)]) {
    for (value, expected) in table {
        assert_eq!(hex(value), expected.as_ref().replace(' ', ""), "{value:?}");
    }
}

/// Asserts that the variants are numbered in this order.
#[track_caller]
fn check_tags(variants: &[impl Serialize]) {
    for (tag, variant) in variants.iter().enumerate() {
        assert_eq!(hex(variant)[..2], format!("{tag:02x}"));
    }
}

fn changes() -> Vec<(Change, String)> {
    use LedgerChange as L;
    let (run, time, key) = (Run::one(at(5)), Timestamp::from_millis(3), NonZeroU64::new(9));
    let set = |state| {
        let is_unanswered = true;
        L::Set(run, Message { state, deliveries: 4, failures: 3, redrives: 2, is_unanswered, key })
    };
    let dead = State::Dead { cause: DeadCause::Failed, at: time, needs_copy: false };
    let record = PlainRecord { timestamp: time, offset: at(5), ..record("a=b") };
    let stored = Attachment::Record(StoredRecord {
        record: record.clone(),
        append_time: time,
        is_private: false,
    });
    let place = Place::new(LedgerEntry::new(8), 300);
    let selection = Selection { offsets: at(2)..at(3), filter: "f".into(), force: true };
    let moved = job(1, JobAction::MoveTo("t".into()));
    let job = Job { selection, interval_us: 4, total: 7, processed: 5, started_at: time, ..moved };
    let lock = Some(Lock { token: 7, lease_ms: 1_000, written: 2 });
    let session = Session { name: b"k".to_vec(), lock, state_at: Some(time) };
    let ledger = [
        (L::Begin(Origin { offset: at(1), resets: 2, request: 3, removed: 4 }), "00 01020304"),
        (L::Frontier(at(300)), "01 ac02"),
        (L::End(run, End::Expired), "03 0501 03"),
        (set(State::Ready), "02 0501 00 04030201 0109"),
        (set(State::Leased { lease_ms: 1_000 }), "02 0501 01e807 04030201 0109"),
        (set(State::Waiting { due: time }), "02 0501 0206 04030201 0109"),
        (set(dead), "02 0501 03010600 04030201 0109"),
        (L::Count(End::Trimmed, 7), "04 04 07"),
        (L::Job(job.into()), "05 01 020174 0203016601 04070506 00"),
        (L::Worker("w".into()), "06 0177"),
        (L::Attach(at(5), stored.into()), "07 05 00 00 0103613d62 010161010162 0605 06"),
        (L::Attach(at(5), Attachment::Error("e".into()).into()), "07 05 01 0165"),
        (L::Attached(at(5), AttachmentKind::Error, place), "08 05 01 08ac02"),
        (set(State::Deferred), "02 0501 04 04030201 0109"),
        (L::Session(key.unwrap(), session.into()), "0a 09 016b 0107e80702 0106"),
        (L::Attach(at(9), Attachment::State("s".into()).into()), "07 09 02 0173"),
        (L::Attached(at(9), AttachmentKind::State, place), "08 09 02 08ac02"),
        (L::Mark(MarkBlock::of(at(130))), "0b 02 04"),
        (L::Unmark(at(5)), "0c 05"),
        (L::Sponsor("u".into()), "0d 01 75"),
        (
            L::Reroute(format::RoutingChange { removed: [5].into(), added: *routing() }.into()),
            "0f 01 05 01 01 01 01 6e 01 74 01 02 03 01 04 01 06",
        ),
        (L::Routing(routing()), "0e 01 01 01 01 6e 01 74 01 02 03 01 04 01 06"),
    ];
    let route = [
        (RouteChange::Delete, "05"),
        (RouteChange::PrivateOutput(record.clone().into()), "06 00 0103613d62 010161010162 0605"),
        (RouteChange::Output(record.into()), "00 00 0103613d62 010161010162 0605"),
        (RouteChange::Unsent(place), "01 08ac02"),
        (RouteChange::Producer(ProducerId::new(6), Sequence::new(7)), "02 0607"),
        (RouteChange::Send(1), "03 01"),
        (RouteChange::Sent(2), "04 02"),
    ];
    let topic = "07".repeat(16);
    let ledger = ledger.map(|(it, hex)| (Change::Ledger(FIRST, it), format!("00 01 {hex}")));
    let route = route.map(|(it, hex)| (Change::Route(OUT, it), format!("02 {topic} 00 {hex}")));
    [
        &ledger[..],
        &route,
        &[
            (Change::Delete(SECOND), "01 02".into()),
            (Change::Metadata(duramen_types::MetadataIndex::new(9)), "03 09".into()),
        ],
    ]
    .concat()
}

#[test]
fn changes_have_fixed_bytes() {
    use DeadCause::{Expired, Failed, LeaseExpired, Rejected, TooLarge};
    check(&changes());
    check_tags(&End::ALL);
    let ends = "done filtered duplicate expired trimmed dropped canceled moved";
    assert_eq!(End::ALL.map(End::name).join(" "), ends);
    check_tags(&[Rejected, Failed, LeaseExpired, Expired, TooLarge]);
    check_tags(&[JobAction::Redrive, JobAction::Drop]);
    let resend = Resend { to: Some("t".into()), rate: std::num::NonZeroU32::new(5) };
    assert_eq!(postcard::to_vec(&JobAction::Resend(resend)).unwrap(), [3, 1, 1, b't', 1, 5]);
    check_tags(&[JobState::Running, JobState::Stopped, JobState::Finished, JobState::Failed]);
}

#[test]
fn equal_changes_of_consecutive_offsets_are_merged() {
    let end = |offset| Change::Ledger(FIRST, LedgerChange::End(Run::one(at(offset)), End::Done));
    let runs = [&[0, 1, 3, 0, 255, 0][..], &[0, 1, 3, 255, 1, 2, 0], &[0, 1, 3, 9, 1, 0]];
    assert_eq!(encode((0..257).chain([9]).map(end)), runs.concat());
}

#[test]
fn calls_and_replies_have_fixed_tags() {
    let id = DeliveryId { resets: 1, offset: at(2), number: 3 };
    let peek =
        Peek { status: Some(Status::Dead), filter: "f".into(), from: at(1), messages_max: 2 };
    let carry = Carry { start_offset: at(1), start_entry: LedgerEntry::new(2), from: at(3) };
    let selection = Selection { offsets: at(1)..at(2), ..all_dead() };
    let job = Job { selection: selection.clone(), total: 3, ..job(4, JobAction::Drop) };
    let plain = Demand {
        take: Take { bytes_max: 3, ..request("", 2, 0) },
        standing: Standing::default(),
        is_watch: false,
    };
    check(&[
        (Call::Leave("w".into()), "0d 0177"),
        (Call::Purge(Some(at(3))), "0e 0103"),
        (Call::Room, "0f"),
        (
            Call::DemandWith(plain, Extras { series: Series::ByKey, wants_first_times: true }),
            "12 00 02 03 0000 00 00 0000 00 0201",
        ),
        (Call::Survey, "13"),
        (Call::Skip(Start::Latest), "14 01"),
        (Call::Claim { claimant: 2, wait: ms(4_000) }, "10 02 0400"),
        (Call::Discard { claimant: 2, offsets: vec![at(3)] }, "11 02 0103"),
        (demand("w", -1, 2, false), "0c 0177 02 ffffffffffffffffff01 0000 00 01 0100 00"),
        (Call::Take(Take { bytes_max: 3, ..request("w", 2, 4_000) }), "00 0177 02 03 0400 00"),
        (Call::Watch(ms(1_000)), "01 0100"),
        (Call::Settle(vec![Settlement { id, outcome: retry("e") }]), "02 01 010203 01 00 0165"),
        (Call::Describe, "03"),
        (Call::Peek(peek), "04 0103 0166 01 02"),
        (Call::Explain(None), "05 00"),
        (Call::Cancel(at(1)), "06 01"),
        (Call::Reset { to: Start::Latest, request: Some(2) }, "07 01 0102"),
        (Call::Count(selection), "08 01020000"),
        (Call::StartJob(job.into()), "09 04 01 01020000 00030000 00"),
        (Call::StopJob, "0a"),
        (Call::Carry(carry), "0b 010203"),
    ]);
    let deliveries = vec![Delivery { id, attempt: 4, record: PlainRecord::default() }];
    let taken = Taken { deliveries, lease: ms(5_000), waited: ms(6_000), is_suspect: true };
    let settled =
        [Settled::Accepted, Settled::AlreadyEnded, Settled::LeaseLost, Settled::OutboxFull];
    let explanation = Explanation::new(Reason::Ended(None), "t");
    check(&[
        (Reply::Taken(taken), "00 01 010203 04 0000000000 0500 0600 01"),
        (Reply::Available(true), "01 01"),
        (Reply::Settled(settled.into()), "02 04 00010203"),
        (Reply::Summary(Box::default()), "03 000000000000 0000000000000000 0000000000"),
        (Reply::Page(Page::default()), "04 00 00"),
        (Reply::Explanation(explanation.into()), "05 00 0e00 0174 00 00"),
        (Reply::Removed(true), "06 01"),
        (Reply::Reset { offset: at(1), removed: 2 }, "07 0102"),
        (Reply::Counted(Counted { selected: 1, need_force: 2, next: None }), "08 010200"),
        (Reply::Carried(None), "09 00"),
        (Reply::Settled(vec![Settled::Early]), "02 01 04"),
        (
            Reply::TakenWithTimes(Taken::default(), vec![Timestamp::EPOCH]),
            "0d 00 0000 0000 00 0100",
        ),
    ]);
    check_tags(&[
        Outcome::DONE,
        retry(""),
        reject(""),
        Outcome::Release,
        Outcome::Extend(None),
        Outcome::Resume(ms(0)),
        Outcome::DoneInTurn,
    ]);
    check_tags(&[Start::Earliest, Start::Latest, Start::Time(START), Start::Offset(at(0))]);
    check_tags(&[Status::Ready, Status::Leased, Status::Waiting, Status::Dead, Status::Parked]);
}

#[test]
fn calls_of_sessions_and_deferral_have_fixed_bytes() {
    let lock = SessionLock { name: b"k".to_vec(), token: 7 };
    let id = DeliveryId { resets: 1, offset: at(2), number: 3 };
    let take = Take { bytes_max: 3, ..request("w", 2, 0) };
    let step = Step { state: Some("s".into()), number: 4, outputs: Vec::new(), reply: None };
    let step = Outcome::Step(Box::new(step));
    let outcome = Outcome::Return(vec![("a".into(), Some("b".into()))], Fate::Defer);
    check(&[
        (accept(Some("k"), 7), "15 00 01016b 07 00 0000"),
        (held(&lock, SessionAction::Renew), "15 01 016b07 02"),
        (Call::Session(SessionCall::List { since: None, skip: 3 }), "15 02 00 03"),
        (Call::Recall(vec![at(3)], Some(lock.clone())), "16 0103 01016b07"),
        (Call::Unschedule(at(3)), "17 03"),
        (Call::CountDeferred, "18"),
        (Call::Session(SessionCall::Steps(take.clone())), "15 03 0177 02 03 0000 00"),
        (Call::Session(SessionCall::Watch(ms(0))), "15 04 0000"),
        (Call::Session(SessionCall::Count(None)), "15 05 00"),
        (Call::Settle(vec![Settlement { id, outcome: step }]), "02 01 010203 08 010173 04 00 00"),
        (Call::Settle(vec![Settlement { id, outcome }]), "02 01 010203 07 01 0161 010162 02"),
    ]);
    check(&[
        (SessionAction::Take(take, vec![id]), "00 0177 02 03 0000 00 01 010203"),
        (SessionAction::Watch(ms(1_000)), "01 0100"),
        (SessionAction::Release, "03"),
        (SessionAction::GetState, "04"),
        (SessionAction::SetState(Some("s".into()), 2), "05 010173 02"),
    ]);
    let granted = Granted { lock, lease: ms(5_000), waited: ms(6_000) };
    check(&[
        (Reply::Session(SessionReply::Granted(Some(granted))), "0e 00 01 016b07 0500 0600"),
        (Reply::Session(SessionReply::State(None)), "0e 01 00"),
        (Reply::Session(SessionReply::Names(vec![b"k".to_vec()])), "0e 02 01 016b"),
    ]);
    check(&[
        (QueueError::SessionLost, "06"),
        (QueueError::SessionLocked, "07"),
        (QueueError::TooManySessions, "08"),
        (QueueError::NotDeferred(at(3)), "09 03"),
    ]);
    check(&[(Reason::Deferred, "0f")]);
    check_tags(&[Fate::Retry, Fate::Reject(String::new()), Fate::Defer]);
}

#[test]
fn extreme_numbers_survive_a_snapshot() {
    let last = Run::one(at(u64::MAX));
    let changes = [
        Change::Route(OUT, RouteChange::Unsent(Place::new(LedgerEntry::ZERO, usize::MAX))),
        Change::Route(OUT, RouteChange::Producer(ProducerId::new(1), Sequence::new(u32::MAX))),
        Change::Route(OUT, RouteChange::Sent(u32::MAX)),
        Change::Ledger(FIRST, LedgerChange::Count(End::Done, u64::MAX)),
        Change::Ledger(FIRST, LedgerChange::Set(last, Message::default())),
    ];
    let ledgers = Ledgers::decode(&encode(changes).repeat(2)).unwrap();
    assert_eq!(Ledgers::decode(&ledgers.encode()), Ok(ledgers));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn damaged_entry_is_rejected_or_survives_a_snapshot(
        chosen in vec(any::<Index>(), 1..20),
        damage in vec(any::<(Index, u8)>(), 0..4),
    ) {
        let changes = changes();
        let mut bytes = encode(chosen.iter().map(|index| index.get(&changes).0.clone()));
        damage.iter().for_each(|(index, byte)| *index.get_mut(&mut bytes) = *byte);
        let decoded = Ledgers::decode(&bytes);
        assert_eq!(History::new(FIRST, at(5)).read(&bytes, START).is_ok(), decoded.is_ok());
        match decoded {
            Ok(ledgers) => assert_eq!(Ledgers::decode(&ledgers.encode()), Ok(ledgers)),
            Err(_) => assert!(!damage.is_empty()),
        }
    }
}

fn routing() -> Box<format::Routing> {
    let rule = Rule { name: "n".to_owned(), text: "t".to_owned(), has_action: true };
    Box::new(format::Routing {
        rules_from: Some(at(1)),
        rules: vec![(rule, at(2)..at(3))],
        forward_from: Some(at(4)),
        seal: NonZeroU64::new(6),
    })
}

#[test]
fn calls_of_level_fourteen_keep_their_bytes() {
    let encode = |call| postcard::to_vec(&call).unwrap();
    assert_eq!(
        encode(Call::Collect { claimant: 2, wait: ms(4_000), after: None }),
        [26, 2, 4, 0, 0]
    );
    assert_eq!(
        encode(Call::PassOn(vec![Passed { offset: at(3), outputs: Vec::new(), has_route: true }])),
        [27, 1, 3, 0, 1]
    );
    let lock = SessionLock { name: b"a".to_vec(), token: 7 };
    let state = Some(NewState { lock, state: Some("s".into()), number: 2 });
    assert_eq!(
        encode(Call::Commit(Box::new(Commit { state, ..Commit::default() }))),
        [28, 0, 1, 1, b'a', 7, 1, 1, b's', 2, 0]
    );
    assert_eq!(encode(Call::Revoke(at(3))), [29, 3]);
}
