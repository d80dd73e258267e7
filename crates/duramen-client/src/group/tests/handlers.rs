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
    let fake = fake(1, &[0]).await;
    let mut consumer = consumer(&fake, GroupOptions::default()).await;
    consumer.listen(PanickingListener);
    next(&mut consumer).await.done();
    consumer.close().await.unwrap();
    assert_eq!(fake.with_group(|group| group.committed_offset(0)), Some(1));
}
