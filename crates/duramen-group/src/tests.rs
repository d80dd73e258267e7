//! Tests groups with random events: members join, leave, crash and return, messages are lost,
//! repeated or reordered, coordinators change, and topics grow.
//!
//! The simulation consists of clients that follow their assignments, a coordinator with proposals
//! in flight, and checks after every step.

mod client;
mod story;
mod world;

use proptest::prelude::*;

use world::World;

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..Default::default() })]

    #[test]
    fn random_events_never_cause_two_readers_and_end_in_a_balanced_group(
        steps in prop::collection::vec(any::<(u8, u16, u16)>(), 1..400),
    ) {
        let mut world = World::new();
        for (kind, one, two) in steps {
            world.step(kind, usize::from(one), usize::from(two));
            world.judge();
        }
        world.run_until_stable();
    }
}

/// A topic grows while an older resolution is in flight. Then another topic is deleted, which the
/// group learns at a later index.
#[test]
fn growth_of_a_topic_is_noticed_despite_the_deletion_of_another() {
    let mut world = World::new();
    let steps = [(200, 42_763, 0), (120, 0, 53_730), (8, 0, 0), (0, 0, 0), (206, 0, 0)];
    for (kind, one, two) in
        steps.into_iter().chain([(200, 29_570, 985), (8, 0, 0), (254, 1_926, 0), (218, 0, 0)])
    {
        world.step(kind, one, two);
        world.judge();
    }
    world.run_until_stable();
}

#[test]
fn long_simulation_with_many_members_ends_balanced() {
    let mut world = World::new();
    let mut random = 0x2545_f491_4f6c_dd1d_u64;
    let mut next = || {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        usize::try_from(random >> 33).unwrap()
    };
    for _ in 0..10_000 {
        let kind = u8::try_from(next() % 256).unwrap();
        world.step(kind, next(), next());
        world.judge();
    }
    world.run_until_stable();
    println!("{}", world.tally());
}
