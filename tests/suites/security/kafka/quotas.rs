//! A user that exceeds its quota does not harm others.

use duramen_auth::{QuotaEntity, QuotaKind, Selector};
use futures::FutureExt as _;
use futures::future::select_all;

use super::*;

#[tokio::test]
async fn throttled_producers_stay_connected_and_leave_memory_to_others() {
    let node = KafkaNode::start(Mode::Enforce).await;
    let write = ["ada", "bob"].map(|user| acl(user, (Write, TOPIC)));
    let entity = QuotaEntity { user: Selector::Named("ada".into()), client_id: Selector::All };
    let quota = Change::SetQuotas(entity, [(QuotaKind::ProduceBytes, Some(1_000))].into());
    for change in [Change::AddAcls(write.into()), quota] {
        node.broker.users().change_access(&node.admin, change).await.unwrap();
    }
    let (request, mut bob) = (&produce(-1, 1_000_000), node.connect_as("bob").await);
    let mut wires = Vec::new();
    for _ in 0..120 {
        wires.push(node.ada().await);
    }
    // The first request exceeds the quota for a thousand seconds.
    node.ada().await.call(request, 9).await.unwrap();
    let throttled = select_all(wires.iter_mut().map(|wire| wire.call(request, 9).boxed_local()));
    let served = async {
        for _ in 0..10 {
            assert_eq!(code_of(&mut bob, request, 9).await, 0);
        }
    };
    tokio::select! {
        biased;
        (ended, ..) = throttled => panic!("a throttled request has ended: {ended:?}"),
        served = timeout(3 * WAIT, served) => served.unwrap(),
    }
}
