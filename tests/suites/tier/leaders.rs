//! Where the leaderships go when a store fails.

use super::harness::{Scene, pass, play, play_with};
use super::uploads::misconfigure_first;

async fn assert_leader_stays(scene: &Scene, leader: u64, seconds: u64) {
    for _ in 0..seconds {
        pass(1).await;
        assert_eq!(scene.leader().await, leader);
    }
}

#[test]
fn preferred_leader_with_another_store_hands_over_for_good() {
    play_with(3, misconfigure_first, async |scene| {
        scene.create(1, &[]).await.unwrap();
        scene.elect(1).await;
        scene.client.admin().set_balance_paused(false).await.unwrap();
        scene.write_cold(0..4).await;
        let leader = scene.leader().await;
        assert_ne!(leader, 1);
        assert_leader_stays(scene, leader, 15).await;
        scene.assert_has(0..4).await;
    });
}

#[test]
fn outage_for_all_nodes_moves_no_leader() {
    play(3, async |scene| {
        scene.write_cold(0..2).await;
        let leader = scene.leader().await;
        scene.store.set_down(true);
        scene.write(2..4).await;
        assert_leader_stays(scene, leader, 18).await;
        scene.store.set_down(false);
        assert_leader_stays(scene, leader, 8).await;
        scene.cool(4).await;
    });
}
