//! Tests of the memory of connections.

use futures::FutureExt as _;

use super::*;

const MIB: usize = 1 << 20;

fn must_close(account: &Account) -> bool {
    account.must_close().now_or_never().is_some()
}

#[tokio::test(start_paused = true)]
async fn connections_that_read_nothing_leave_room_for_others() {
    let memory = ClientMemory::new(64 * MIB);
    let mut paused = Vec::new();
    for _ in 0..50 {
        let account = Account::open(&memory);
        let mut charges = Vec::new();
        while let Some(charge) = account.take(1, MIB).now_or_never() {
            charges.push(charge);
        }
        let held: usize = charges.iter().map(Charge::bytes).sum();
        assert!((1..=CONNECTION_BYTES_MAX).contains(&held), "{held} bytes");
        paused.push((account, charges));
    }
    assert!(memory.state().held < 48 * MIB, "{} bytes", memory.state().held);
    let live = Account::open(&memory);
    for _ in 0..1_000 {
        let charge = live.take(1, MIB).now_or_never().expect("there is enough memory");
        assert!(charge.bytes() >= SHORT_RESPONSE_BYTES);
    }
}

#[tokio::test(start_paused = true)]
async fn requests_have_room_when_responses_take_all_they_can() {
    let memory = ClientMemory::new(64 * MIB);
    let accounts: Vec<_> = (0..50).map(|_| Account::open(&memory)).collect();
    let takes = accounts.iter().map(|account| account.take(4 * MIB, 4 * MIB).now_or_never());
    let charges: Vec<_> = takes.flatten().collect();
    assert_eq!(memory.state().held, 48 * MIB);
    let producer = Account::open(&memory);
    assert!(producer.charge(16 * MIB).is_some());
    drop(charges);
}

#[tokio::test(start_paused = true)]
async fn stalled_connections_are_closed_only_while_memory_is_scarce() {
    let memory = ClientMemory::new(12 * MIB);
    let (first, second) = (Account::open(&memory), Account::open(&memory));
    let held = first.take(4 * MIB, 4 * MIB).await;
    tokio::time::advance(STALLED_AFTER * 2).await;
    drop(second.take(1, 1).await);
    assert!(!must_close(&first), "there is enough for all");
    let large = second.take(4 * MIB, 4 * MIB).await;
    let third = Account::open(&memory);
    let waiting = third.take(2 * MIB, 2 * MIB);
    tokio::pin!(waiting);
    assert!(waiting.as_mut().now_or_never().is_none(), "there is no room");
    assert!(must_close(&first), "it has read nothing for the longest time");
    assert!(!must_close(&second));
    drop(held);
    let charge = tokio::time::timeout(Duration::from_millis(1), waiting).await;
    assert_eq!(charge.expect("there is enough memory").bytes(), 2 * MIB);
    drop(large);
}

#[tokio::test(start_paused = true)]
async fn charge_ends_with_the_last_slice_of_its_bytes() {
    let memory = ClientMemory::new(MIB);
    let account = Account::open(&memory);
    let charge = account.take(100, 100).await;
    let bytes = charged(Bytes::from(vec![7; 100]), charge);
    let slice = bytes.slice(10..20);
    drop(bytes);
    assert_eq!(memory.state().held, 100);
    drop(slice);
    assert_eq!(memory.state().held, 0);
    drop(account);
    assert!(memory.state().connections.is_empty());
}

#[tokio::test]
async fn connection_holds_one_large_request_or_several_small_ones() {
    let memory = ClientMemory::new(64 * MIB);
    let account = Account::open(&memory);
    let mut large = account.charge(CONNECTION_BYTES_MAX / 2).expect("there is room");
    assert!(large.resize(2 * CONNECTION_BYTES_MAX), "nothing else is held");
    assert!(account.charge(MIB).is_none() && account.charge(UNCOUNTED_BYTES).is_some());
    assert!(large.resize(CONNECTION_BYTES_MAX / 2));
    let small = account.charge(MIB).expect("there is room");
    assert!(!large.resize(2 * CONNECTION_BYTES_MAX));
    assert_eq!(memory.state().held, CONNECTION_BYTES_MAX / 2 + MIB);
    drop((large, small));
    assert_eq!(memory.state().held, 0);
}

#[tokio::test]
async fn connections_leave_open_calls_for_others() {
    let memory = ClientMemory::new(0);
    let mut calls = Vec::new();
    for _ in 0..5 {
        let account = Account::open(&memory);
        calls.extend(std::iter::from_fn(|| account.try_call()));
    }
    let free = CALLS_MAX - calls.len();
    assert!((CALLS_MAX / 64..=CALLS_MAX / 32).contains(&free), "{free} calls are left");
    drop(calls);
    assert_eq!(memory.state().calls, 0);
}

#[tokio::test(start_paused = true)]
async fn responses_have_room_when_requests_take_all_they_can() {
    let memory = ClientMemory::new(64 * MIB);
    let requests: Vec<_> = (0..50).filter_map(|_| Account::open(&memory).charge(4 * MIB)).collect();
    let consumer = Account::open(&memory);
    assert!(consumer.take(16 * MIB, 16 * MIB).now_or_never().is_some());
    assert_eq!(requests.len(), 12);
}

#[tokio::test(start_paused = true)]
async fn control_requests_of_all_streams_have_one_share_and_can_close_their_connection() {
    let memory = ClientMemory::new(128 * MIB);
    let account = Account::open(&memory);
    let held: Vec<_> = (0..100).filter_map(|_| account.for_control().charge(MIB)).collect();
    assert_eq!(held.len(), CONNECTION_BYTES_MAX / MIB);
    tokio::time::advance(Duration::from_secs(60)).await;
    assert!(Account::open(&memory).charge(128 * MIB).is_none());
    assert!(must_close(&account));
}

#[tokio::test]
async fn strangers_leave_open_calls_for_users() {
    let memory = ClientMemory::new(0);
    let strangers: Vec<_> = (0..100).map(|_| Account::open(&memory)).collect();
    let mut calls = Vec::new();
    for account in &strangers {
        assert!(account.may_call(true));
        while account.may_call(true) {
            calls.push(account.count_call());
        }
    }
    assert!(calls.len() <= CALLS_MAX / 2 + strangers.len());
    assert!(strangers[99].may_call(false));
}

#[tokio::test(start_paused = true)]
async fn large_transfers_and_waiting_requests_do_not_count_as_stalled() {
    let memory = ClientMemory::new(128 * MIB);
    let (sending, waiting) = (Account::open(&memory), Account::open(&memory));
    let (mut large, mut begun) =
        (sending.empty().for_large_request(), waiting.charge(MIB).unwrap());
    assert!(large.resize(60 * MIB));
    for (seconds, is_stalled) in [(15, false), (1, true)] {
        tokio::time::advance(Duration::from_secs(seconds)).await;
        waiting.note_waiting();
        assert!(!begun.resize(64 * MIB));
        assert_eq!((must_close(&sending), must_close(&waiting)), (is_stalled, false));
    }
}

#[tokio::test]
async fn one_large_request_arrives_beside_small_ones() {
    let account = Account::open(&ClientMemory::new(128 * MIB));
    let small = account.charge(MIB).unwrap();
    let mut large = small.for_large_request();
    assert!(large.resize(40 * MIB) && account.charge(MIB).is_some());
    assert!(!small.for_large_request().resize(9 * MIB));
}
