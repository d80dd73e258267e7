//! The default assignor: optimizes balance first, then movement, then racks.

use duramen_types::TopicId;

use super::classes::{Classes, PatternMembers, classes};
use super::deal::{deal, keep};
use super::flow::Flow;
use super::{AssignInput, Assignment, Assignor, Racks};
use crate::limits::{ASSIGN_EDGES_MAX, ASSIGN_STEPS_MAX};

/// Distributes all partitions evenly and moves as few as possible.
///
/// Goals, in strict order:
/// 1. *Balance.* The sum of the squares of the members' loads is minimal. If all members read the
///    same topics, their loads differ by at most one.
/// 2. *Movement.* No other balanced assignment takes fewer partitions from members that could keep
///    them.
/// 3. *Racks.* Each partition that has to move goes to a member in the same rack as a replica, if
///    one still needs partitions. No partition moves only because of racks.
///
/// Time and memory are limited, so the first two goals are only approximated in very large groups
/// whose members read different topics.
#[derive(Clone, Copy, Debug, Default)]
pub struct UniformSticky;

impl Assignor for UniformSticky {
    fn name(&self) -> &'static str {
        "uniform"
    }

    fn assign(&self, input: &AssignInput<'_>, racks: &Racks) -> Assignment {
        let (classes, patterns) = classes(input);
        if classes.keys().all(|readers| patterns.count(readers) == input.members.len()) {
            let mut topics: Vec<_> = classes.into_values().flatten().collect();
            topics.sort_unstable();
            assign_equals(input, &topics, racks)
        } else {
            assign_unequals(input, &classes, patterns, racks)
        }
    }
}

/// Handles groups in which all members read the same topics. All members get the same number of
/// partitions. If there is a remainder, the members that already have most get one more. Each
/// member then keeps as many partitions as possible.
fn assign_equals(input: &AssignInput<'_>, topics: &[TopicId], racks: &Racks) -> Assignment {
    let members = input.members.len();
    let places = input.places();
    let mut has = vec![Vec::new(); members];
    let mut pool = Vec::new();
    let mut count = 0_usize;
    for partition in topics.iter().flat_map(|topic| input.partitions_of(*topic)) {
        count += 1;
        let owner = input.current.get(&partition).and_then(|owner| places.get(owner));
        match owner.and_then(|place| has.get_mut(*place)) {
            Some(has) => has.push(partition),
            None => pool.push(partition),
        }
    }
    let (base, rest) = (count.checked_div(members).unwrap_or(0), count.checked_rem(members));
    let mut order: Vec<(usize, usize)> =
        has.iter().map(Vec::len).enumerate().map(|(place, len)| (len, place)).collect();
    order.sort_by_key(|(len, place)| (std::cmp::Reverse(*len), *place));
    let mut quotas = vec![base; members];
    for (_, place) in order.into_iter().take(rest.unwrap_or(0)) {
        if let Some(quota) = quotas.get_mut(place) {
            *quota += 1;
        }
    }
    let member_racks: Vec<&str> = input.members.values().map(|member| member.rack).collect();
    let mut given = Vec::with_capacity(members);
    let mut wants = Vec::with_capacity(members);
    for ((has, quota), rack) in has.into_iter().zip(quotas).zip(&member_racks) {
        let (kept, shed) = keep(has, quota, rack, racks);
        pool.extend(shed);
        wants.push(quota - kept.len());
        given.push(kept);
    }
    pool.sort_unstable();
    deal(pool, &mut wants, &member_racks, racks, &mut given);
    input.named(given)
}

/// Handles groups in which members read different topics. `Flow` computes how many partitions of
/// each class of topics each member gets. The partitions are then chosen class by class, as above.
fn assign_unequals(
    input: &AssignInput<'_>,
    classes: &Classes,
    mut patterns: PatternMembers,
    racks: &Racks,
) -> Assignment {
    let places = input.places();
    let edges: usize = classes.keys().map(|readers| patterns.count(readers)).sum();
    let mut flow = Flow::new(input.members.len(), ASSIGN_STEPS_MAX);
    let mut before = Vec::with_capacity(classes.len());
    for (readers, topics) in classes {
        let partitions = topics.iter().flat_map(|topic| input.partitions_of(*topic));
        let owner = |partition| input.owner(partition).and_then(|owner| places.get(owner));
        let owners: Vec<_> = partitions.map(|partition| (partition, owner(partition))).collect();
        // Two candidates per partition leave enough choice to balance the loads.
        let wanted = if edges > ASSIGN_EDGES_MAX { 2 * owners.len() } else { usize::MAX };
        let mut members = patterns.sample(readers, wanted);
        members.extend(owners.iter().filter_map(|(_, owner)| *owner));
        members.sort_unstable();
        members.dedup();
        let (mut has, mut pool) = (vec![Vec::new(); members.len()], Vec::new());
        for (partition, owner) in owners {
            let at = owner.and_then(|place| members.binary_search(place).ok());
            at.and_then(|at| has.get_mut(at)).unwrap_or(&mut pool).push(partition);
        }
        flow.add_topic(members.iter().copied().zip(has.iter().map(Vec::len)), pool.len());
        before.push((members, has, pool));
    }
    flow.solve();
    let mut given = vec![Vec::new(); input.members.len()];
    let all_racks: Vec<&str> = input.members.values().map(|member| member.rack).collect();
    for (topic, (members, owned, mut pool)) in before.into_iter().enumerate() {
        let (mut wants, mut kept_here, mut racks_here) = (Vec::new(), Vec::new(), Vec::new());
        for ((place, has), quota) in members.iter().zip(owned).zip(flow.counts(topic)) {
            let rack = all_racks.get(*place).copied().unwrap_or_default();
            let (kept, shed) = keep(has, quota, rack, racks);
            pool.extend(shed);
            wants.push(quota - kept.len());
            kept_here.push(kept);
            racks_here.push(rack);
        }
        pool.sort_unstable();
        deal(pool, &mut wants, &racks_here, racks, &mut kept_here);
        for (place, partitions) in members.iter().zip(kept_here) {
            if let Some(given) = given.get_mut(*place) {
                given.extend(partitions);
            }
        }
    }
    input.named(given)
}
