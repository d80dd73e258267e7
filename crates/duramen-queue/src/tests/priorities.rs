//! The priorities of messages.

use super::*;

#[test]
fn higher_priority_comes_first_also_after_a_release_and_a_new_leader() {
    let records =
        ["1", "x", "9", "300", "5", "-1", "5"].map(|it| record(&format!("duramen-priority={it}")));
    let mut queue = Harness::new("max.priority=9", &[]);
    queue.append(&records);
    assert_eq!(queue.take(3), [2, 3, 4]);
    queue.trim_and_change_leader();
    queue.settle(&[3], Outcome::Release);
    assert_eq!(queue.take(9), [3, 6, 0, 1, 5]);
}

#[test]
fn urgent_message_passes_a_backlog_of_several_rounds() {
    let mut queue = Harness::new("", &vec!["plain"; 100_000]);
    queue.produce(&["duramen-priority=1", "duramen-priority=1"]);
    assert_eq!(queue.take(1), [0]);
    queue.definitions.policies.insert(FIRST, policy("max.priority=1").unwrap().into());
    for offset in [100_000, 100_001] {
        queue.elect(queue.follower.clone());
        assert_eq!(queue.take(1), [offset]);
    }
}

#[test]
fn slow_backlog_delays_deliveries_for_a_limited_time() {
    let mut queue = Harness::new("", &vec!["plain"; 200_000]);
    queue.definitions.policies.insert(FIRST, policy("max.priority=1").unwrap().into());
    queue.elect(queue.follower.clone());
    let ticket = queue.submit(Call::Take(request("ann", 1, 0)));
    for (now_ms, is_answered) in [(0, false), (1_799, false), (1_800, true)] {
        queue.now_ms = now_ms;
        queue.round();
        assert_eq!(queue.replies.contains_key(&ticket), is_answered);
    }
}
