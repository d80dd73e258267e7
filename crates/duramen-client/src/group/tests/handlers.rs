//! Application code that panics, hangs or drops records.

use super::*;

struct PanickingListener;

impl RebalanceListener for PanickingListener {
    fn granted(&mut self, _partitions: &[NamedPartition]) {
        panic!("on purpose");
    }
}

#[tokio::test(start_paused = true)]
async fn panic_in_a_listener_ends_only_the_listener() {
    // The next setting must not reach other tests, so this one runs in a process of its own.
    const CHILD: &str = "DURAMEN_TEST_PANICS";
    if std::env::var_os(CHILD).is_none() {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.arg("panic_in_a_listener_ends_only_the_listener").env(CHILD, "1");
        let ended = child.output().unwrap();
        assert!(String::from_utf8_lossy(&ended.stdout).contains(" 1 passed"), "{ended:?}");
        return;
    }
    // Otherwise, only a release build would abort.
    duramen_env::panics::end_process_on_panic();
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    consumer.listen(PanickingListener);
    next(&mut consumer).await.done();
    consumer.close().await.unwrap();
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(1));
}

#[tokio::test(start_paused = true)]
async fn unfinished_record_times_out_while_further_records_are_requested() {
    let fake = fake(1, &[0]).await;
    fake.with_group(|group| group.grants.push_back(vec![0]));
    let options =
        GroupOptions { max_processing: seconds(20), ..GroupOptions::default().explicit() };
    let mut consumer = consumer(&fake, options).await;
    let unfinished = next(&mut consumer).await;
    for _ in 1..10 {
        next(&mut consumer).await.done();
    }
    assert!(is_quiet(&mut consumer, seconds(19)).await, "this call is cancelled");
    let result = tokio::time::timeout(seconds(2), consumer.next()).await;
    let error = result.expect("the time limit applies").unwrap().unwrap_err();
    let ClientError::ProcessingTimeout { offset, .. } = &error else { panic!("{error:?}") };
    assert_eq!(*offset, unfinished.offset);
    assert_eq!(next(&mut consumer).await.offset, unfinished.offset);
}

#[tokio::test(start_paused = true)]
async fn dropped_record_is_reported_and_read_again_after_a_seek() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default().explicit()).await;
    drop(next(&mut consumer).await);
    let error = consumer.next().await.unwrap().unwrap_err();
    assert!(error.to_string().starts_with("t-0 at 0 was dropped"), "{error}");
    consumer.seek("t", P0, crate::Start::Offset(Offset::ZERO)).await.unwrap();
    next(&mut consumer).await.done();
    consumer.close().await.unwrap();
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(1));
}

#[tokio::test(start_paused = true)]
async fn dropped_record_of_a_paused_partition_is_reported_when_it_resumes() {
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default().explicit()).await;
    drop(next(&mut consumer).await);
    consumer.pause("t", P0).unwrap();
    assert!(is_quiet(&mut consumer, MOMENT).await);
    consumer.resume("t", P0).unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap_err().kind(), ErrorKind::Invalid);
}

#[tokio::test(start_paused = true)]
async fn removed_records_at_the_end_of_a_batch_are_committed() {
    let fake = fake(1, &[0]).await;
    fake.store(0, &["kept", "removed"], Compression::None);
    let batch = fake.lock().partition("t", 0).batches.pop().unwrap();
    let is_kept = |record: &duramen_record::RecordView<'_>| record.offset.get() == 10;
    let kept = duramen_record::retain_records(&batch, &batch.payload(1 << 20).unwrap(), is_kept);
    let compacted = duramen_record::Batch::parse(kept.unwrap().unwrap()).unwrap();
    fake.lock().partition("t", 0).batches.push(compacted);
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    take(&mut consumer, 11).await;
    assert!(is_quiet(&mut consumer, seconds(1)).await);
    consumer.close().await.unwrap();
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(12));
}
