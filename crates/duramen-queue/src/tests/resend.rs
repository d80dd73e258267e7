//! The job that sends ready messages to another queue.

use super::*;

fn resend(id: u64, to: Option<&str>) -> Job {
    job(id, JobAction::Resend(Resend { to: to.map(str::to_owned), rate: None }))
}

fn progress(queue: &mut Harness) -> (JobState, u64) {
    queue.summary().job.map(|job| (job.state, job.processed)).unwrap()
}

#[test]
fn each_message_is_sent_once_and_in_order_across_leaders() {
    for settings in ["", "order=key", "max.priority=5", "dedup.window=1h"] {
        let records: Vec<_> = (0..20).map(|it| format!("key={} n={it}", it % 2)).collect();
        let records: Vec<_> = records.iter().map(String::as_str).collect();
        let mut queue = Harness::new(settings, &records);
        queue.log.user = "ann";
        queue.start(Job { interval_us: 1_000_000, ..resend(1, Some("out")) });
        assert_eq!(progress(&mut queue), (JobState::Running, 1));
        for _ in 0..20 {
            queue.change_leader();
            queue.advance(1_000);
        }
        queue.send_all();
        assert_eq!(progress(&mut queue), (JobState::Finished, 20));
        assert_eq!(queue.out.values(), records, "{settings}");
        assert_eq!(queue.take(9), NONE);
    }
}

#[test]
fn leased_delayed_and_surplus_messages_stay() {
    let mut queue = Harness::new("", &["leased", "delay=5000", "a", "b", "surplus"]);
    assert_eq!(queue.take(1), [0]);
    queue.start(Job { total: 2, ..resend(1, Some("out")) });
    queue.send_all();
    assert_eq!(queue.out.values(), ["a", "b"]);
    queue.advance(6_000);
    assert_eq!(queue.take(9), [1, 4]);
}

#[test]
fn message_stays_if_it_has_no_allowed_destination() {
    for to in [None, Some("deleted"), Some("out")] {
        let mut queue = Harness::new("", &["m"]);
        queue.log.denies_copies = to == Some("out");
        queue.start(resend(1, to));
        assert_eq!(queue.take(9), [0]);
        queue.call(Call::Reset { to: Start::Latest, request: Some(1) }).unwrap();
        assert_eq!(progress(&mut queue), (JobState::Failed, 0));
    }
}

#[test]
fn job_waits_for_the_store() {
    let mut queue = Harness::new("", &["m"]);
    queue.log.cold_end = at(1);
    queue.log.is_store_down = true;
    queue.change_leader();
    queue.start(resend(1, Some("out")));
    queue.advance(1_000);
    assert_eq!(progress(&mut queue), (JobState::Running, 0));
    queue.log.is_store_down = false;
    queue.advance(1_000);
    assert_eq!(progress(&mut queue), (JobState::Finished, 1));
}
