//! Dead letters, their copies and their jobs.

use super::*;

fn dead_letters(settings: &str, records: &[&str]) -> Harness {
    let mut queue = Harness::new(settings, records);
    while !queue.work(10_000, reject("")).is_empty() {}
    queue
}

fn progress(queue: &mut Harness) -> (JobState, u64) {
    queue.summary().job.map(|job| (job.state, job.processed)).unwrap()
}

#[test]
fn dead_letters_are_dropped_as_the_policy_says() {
    assert_eq!(dead_letters("dead.letters=drop", &["a"]).ended(End::Dropped), 1);
    let mut queue = dead_letters("dead.retention=1min", &["a"]);
    queue.change_leader();
    queue.advance(60_000);
    assert_eq!(queue.follower.open_messages(), 1);
    queue.advance(1);
    assert_eq!((queue.follower.open_messages(), queue.ended(End::Dropped)), (0, 1));
}

#[test]
fn full_queues_pass_a_dead_letter_to_each_other_only_a_few_times() {
    let mut queue = Harness::new("max.length=1; overflow=bury; dead.letters=out", &["a", "b"]);
    for _ in 0..50 {
        queue.advance(100);
        queue.send_all();
        let copies = std::mem::take(&mut queue.out.records);
        queue.append(&copies);
    }
    assert!(queue.summary().dead <= 2 * (2 + crate::limits::FORWARD_HOPS.unsigned_abs()));
}

#[test]
fn dead_letter_topic_receives_one_copy_with_the_cause() {
    let mut queue = Harness::new("dead.letters=out; expired=bury", &["key=a own=1", "ttl=1"]);
    queue.work(1, reject("no such card"));
    queue.advance(2);
    queue.take(1);
    queue.trim_to(Carry { start_entry: LedgerEntry::ZERO, ..queue.log.end() });
    for _ in 0..2 {
        queue.change_leader();
        queue.send_all();
    }
    assert_eq!(queue.summary().dead, 2);
    assert_eq!(queue.out.values(), ["key=a own=1", "ttl=1"]);
    let names = ["own", "ttl", headers::DEAD_SOURCE, headers::DEAD_CAUSE, headers::DEAD_ERROR];
    let texts = |copy| names.map(|name| headers::text(copy, name).unwrap_or("-")).join(",");
    assert_eq!(texts(&queue.out.records[0]), "1,-,billing orders/3/0,rejected,no such card");
    assert_eq!(texts(&queue.out.records[1]), "-,-,billing orders/3/1,expired,");
}

#[test]
fn redrive_keeps_its_rate_and_repeats_nothing_across_leader_changes() {
    let mut queue = dead_letters("", &["a"; 100]);
    let redrive = Job { interval_us: 100_000, ..job(1, JobAction::Redrive) };
    for first in (0..100).step_by(10) {
        queue.start(redrive.clone());
        queue.advance(999);
        assert_eq!(queue.work(100, reject("")), Vec::from_iter(first..first + 10));
        assert_eq!((queue.held[&first].attempt, queue.held[&first].id.number), (1, 2));
        queue.now_ms += 1;
        queue.lose_round();
    }
    queue.start(redrive);
    assert_eq!((queue.take(9), progress(&mut queue)), (vec![], (JobState::Finished, 100)));
}

#[test]
fn large_redrive_resumes_after_a_leader_change() {
    let mut queue = dead_letters("", &vec!["a"; 20_000]);
    queue.submit(Call::StartJob(Box::new(job(1, JobAction::Redrive))));
    queue.round();
    assert!((1..20_000).contains(&queue.follower.ledgers[&FIRST].job.as_ref().unwrap().processed));
    queue.lose_round();
    assert_eq!(progress(&mut queue), (JobState::Finished, 20_000));
    assert!(queue.follower.ledgers[&FIRST].messages.values().all(|it| it.redrives == 1));
}

#[test]
fn job_selects_by_offsets_filter_and_total() {
    let mut queue = dead_letters("", &["key=a", "key=b"].repeat(5));
    let selection = Selection { offsets: at(1)..at(8), filter: "key == a".into(), force: false };
    assert_eq!(reply!(Counted, queue.call(Call::Count(selection.clone()))).selected, 3);
    queue.start(Job { selection, total: 2, interval_us: 1_000_000, ..job(1, JobAction::Redrive) });
    queue.trim_and_change_leader();
    queue.advance(9_000);
    assert_eq!((queue.take(9), progress(&mut queue)), (vec![2, 4], (JobState::Finished, 2)));
}

#[test]
fn job_skips_messages_that_die_after_its_start() {
    let mut queue = dead_letters("", &["a"; 2]);
    queue.start(Job { interval_us: 1_000_000, ..job(1, JobAction::Drop) });
    queue.advance(1);
    queue.produce(&["b"]);
    queue.work(1, reject(""));
    queue.advance(9_000);
    assert_eq!((queue.summary().dead, progress(&mut queue)), (1, (JobState::Finished, 2)));
}

#[test]
fn second_job_is_rejected_until_the_first_is_stopped() {
    let mut queue = dead_letters("", &["a"; 3]);
    queue.start(Job { interval_us: u64::MAX, ..job(1, JobAction::Drop) });
    let second = job(2, JobAction::Redrive);
    assert_eq!(queue.call(Call::StartJob(second.clone().into())), Err(QueueError::JobRunning));
    queue.call(Call::StopJob).unwrap();
    queue.change_leader();
    assert_eq!(progress(&mut queue), (JobState::Stopped, 1));
    queue.start(second);
    assert_eq!(queue.take(9), [1, 2]);
}

#[test]
fn message_at_the_limit_of_redrives_needs_force() {
    let mut queue = dead_letters("", &["a"]);
    for id in 0..crate::limits::REDRIVES_MAX {
        queue.start(job(id.into(), JobAction::Redrive));
        assert_eq!(queue.work(1, reject("")), [0]);
        queue.change_leader();
    }
    let counted = reply!(Counted, queue.call(Call::Count(all_dead())));
    assert_eq!(counted, Counted { selected: 0, need_force: 1, next: None });
    queue.start(job(10, JobAction::Redrive));
    assert_eq!(queue.take(1), NONE);
    let selection = Selection { force: true, ..all_dead() };
    queue.start(Job { selection, ..job(11, JobAction::Redrive) });
    assert_eq!(queue.take(1), [0]);
}

#[test]
fn dead_letters_are_moved_only_to_a_topic_that_exists() {
    let mut queue = dead_letters("", &["a", "b"]);
    queue.start(job(1, JobAction::MoveTo("deleted".into())));
    assert_eq!(progress(&mut queue), (JobState::Stopped, 0));
    queue.start(job(2, JobAction::MoveTo("out".into())));
    queue.change_leader();
    queue.send_all();
    assert_eq!((queue.ended(End::Moved), queue.out.values()), (2, vec!["a", "b"]));
}

/// Returns the number of outputs that are stored after two more seconds.
fn stored_soon(queue: &mut Harness) -> usize {
    queue.advance(2_000);
    queue.send_all();
    queue.out.records.len()
}

#[test]
fn copies_wait_for_the_permission_and_the_quota_of_their_owner() {
    let mut queue = Harness::new("dead.letters=out; dead.retention=1s", &["a"; 5]);
    queue.log.denies_copies = true;
    queue.work(5, reject(""));
    assert_eq!((stored_soon(&mut queue), queue.summary().dead), (0, 5));
    queue.log.denies_copies = false;
    queue.log.copies_left.set(Some(2));
    assert_eq!((stored_soon(&mut queue), queue.summary().dead), (2, 3));
    queue.log.copies_left.set(None);
    assert_eq!((stored_soon(&mut queue), queue.summary().dead), (5, 0));
}

#[test]
fn move_waits_for_its_quota_and_stops_without_its_permission() {
    let mut queue = dead_letters("", &["a"; 5]);
    queue.log.copies_left.set(Some(2));
    queue.start(job(1, JobAction::MoveTo("out".into())));
    assert_eq!((stored_soon(&mut queue), progress(&mut queue)), (2, (JobState::Running, 2)));
    queue.log.copies_left.set(Some(1));
    assert_eq!(stored_soon(&mut queue), 3);
    queue.log.denies_copies = true;
    assert_eq!((stored_soon(&mut queue), progress(&mut queue)), (3, (JobState::Stopped, 3)));
    assert_eq!(queue.summary().dead, 2);
}

#[test]
fn comparisons_of_a_filter_count_as_the_work_of_a_round() {
    let mut queue = Harness::new("", &[]);
    let headers = vec![("h".to_owned(), None); 4_096];
    queue.append(&vec![PlainRecord { headers, ..PlainRecord::default() }; 40]);
    while !queue.work(40, reject("")).is_empty() {}
    let filter = ["header.a exists"; 60].join("||").replace(" exists", "==b");
    let counted = reply!(Counted, queue.call(Call::Count(Selection { filter, ..all_dead() })));
    let per_record = 60 * 4_096 / crate::limits::COMPARISONS_PER_WORK;
    let most = (2 * crate::limits::PHASE_WORK).div_ceil(per_record) as u64;
    assert!(counted.next.is_some_and(|next| next.get() <= most), "{counted:?}");
}

#[test]
#[ignore = "long"]
fn message_with_unlimited_deliveries_never_dies() {
    let mut queue = Harness::new("retry=none; max.deliveries=unlimited", &["a"]);
    for _ in 0..=u16::MAX {
        assert_eq!(queue.work(1, retry("")), [0]);
    }
}

#[test]
fn message_that_fails_forever_lets_others_pass() {
    let mut queue = Harness::new("retry=none; max.deliveries=unlimited", &["poison", "a"]);
    assert_eq!([(); 4].map(|()| queue.work(1, retry(""))[0]), [0, 0, 0, 1]);
}

#[test]
fn new_leader_moves_dead_letters_as_the_user_of_the_job() {
    let mut queue = dead_letters("", &["a", "b"]);
    queue.log.user = "ann";
    queue.start(Job { interval_us: 1_000_000, ..job(1, JobAction::MoveTo("out".into())) });
    assert_eq!(progress(&mut queue), (JobState::Running, 1));
    queue.change_leader();
    queue.advance(2_000);
    assert_eq!(progress(&mut queue), (JobState::Finished, 2));
}
