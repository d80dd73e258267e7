//! Many messages that are scheduled over an hour of simulated time, with 20 leader changes.
//! `DURAMEN_SCHEDULED` sets their number. The printed memory is right if no other test runs.

use duramen_env::{Random as _, SeededRandom};
use peak_alloc::PeakAlloc;

use super::*;

#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

const HOUR_MS: u64 = 3_600_000;
const TERM_MS: u64 = HOUR_MS / 21 + 1;

/// The simulated durations of a commit and of an election.
const COMMIT_MS: u64 = 2;
const ELECTION_MS: u64 = 1_000;

fn print_memory(queue: &Harness, count: usize) {
    let snapshot = queue.follower.encode();
    let start = MEMORY.current_usage();
    let used = || MEMORY.current_usage().saturating_sub(start) / count;
    let ledgers = Ledgers::decode(&snapshot).unwrap();
    let follower = used();
    let mut leader =
        Dispatcher::new(ledgers.clone(), queue.definitions.clone(), Default::default());
    leader.round(Now { monotonic: ms(0), time: START, reached: START }, &queue.log).unwrap();
    let stored = snapshot.len() / count;
    println!("bytes per message: follower {follower}, leader {}, snapshot {stored}", used());
}

#[test]
fn scheduled_messages_are_neither_early_nor_lost() {
    let count = std::env::var("DURAMEN_SCHEDULED").map_or(3_000, |it| it.parse().unwrap());
    let (mut queue, random) = (Harness::new("", &[]), SeededRandom::new(1));
    let mut due: Vec<_> = (0..count).map(|_| Some(1 + random.below(HOUR_MS))).collect();
    for delays in due.chunks(500) {
        let records = delays.iter().flatten().map(|delay| record(&format!("delay={delay}")));
        queue.append(&records.collect::<Vec<_>>());
    }
    assert_eq!((queue.take(1), queue.summary().waiting), (vec![], count as u64));
    print_memory(&queue, count);
    let (mut lateness, mut changes) = (Vec::new(), 0);
    while lateness.len() < count {
        let offsets = queue.take_with(request("ann", 500, HOUR_MS));
        assert!(!offsets.is_empty(), "a message is lost");
        queue.now_ms += COMMIT_MS;
        for offset in &offsets {
            let due = due[usize::try_from(*offset).unwrap()].take().expect("one delivery");
            assert!(due + COMMIT_MS <= queue.now_ms, "message {offset} is early");
            lateness.push(queue.now_ms - due);
        }
        if changes < (queue.now_ms / TERM_MS).min(20) {
            changes += 1;
            queue.now_ms += ELECTION_MS;
            queue.submit(Call::Take(request("bob", 500, 0)));
            queue.lose_round();
        }
        queue.settle(&offsets, Outcome::DONE);
        queue.held.clear();
        queue.now_ms += COMMIT_MS;
    }
    assert_eq!((queue.ended(End::Done), queue.follower.open_messages()), (count as u64, 0));
    lateness.sort_unstable();
    let [p50, p99, max] = [count / 2, count * 99 / 100, count - 1].map(|rank| lateness[rank]);
    println!(
        "{count} messages, {changes} leader changes: late by p50 {p50}, p99 {p99}, max {max} ms"
    );
    assert!(p99 < 100 && max < ELECTION_MS + 100);
}
