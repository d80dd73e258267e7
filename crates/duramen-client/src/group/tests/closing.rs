//! Consumers that are dropped, and consumers that cannot join or leave.

use super::*;

#[tokio::test(start_paused = true)]
async fn dropped_consumer_commits_and_leaves() {
    let dynamic = GroupOptions::default();
    for (options, returns) in [(dynamic.clone(), false), (dynamic.instance_id("a"), true)] {
        let fake = fake(1, &[0]).await;
        let mut consumer = consumer(&fake, options).await;
        take(&mut consumer, 3).await;
        let events = consumer.events();
        drop(consumer);
        while events.next().await.is_some() {}
        assert_eq!(told(&fake).last(), Some(&Seen::Leave(returns)));
        assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(2));
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_consumer_retries_with_delays_until_the_close_timeout() {
    let fake = fake(1, &[0]).await;
    let consumer = consumer(&fake, GroupOptions::default()).await;
    fake.with_group(|group| group.resumes_refused = 500);
    fake.move_coordinator(2);
    let (events, started) = (consumer.events(), Instant::now());
    tokio::time::sleep(MOMENT).await;
    drop(consumer);
    while events.next().await.is_some() {}
    assert!(fake.with_group(|group| group.resumes_refused) > 300);
    assert_eq!(started.elapsed().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn timeout_of_a_join_includes_its_cause() {
    let fake = fake(1, &[0]).await;
    fake.with_group(|group| group.joins_refused = u32::MAX);
    let (client, topics) = (fake.client().await, GroupSubscription::topics(["t"]));
    let error = client.group_consumer("g", topics, GroupOptions::default()).await.unwrap_err();
    assert!(error.to_string().ends_with("injected by the test"), "{error}");
}
