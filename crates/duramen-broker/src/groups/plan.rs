//! Computes the next resolution and target of a group from a view of the state, without a lock.

use std::sync::Arc;

use duramen_group::{Action, Assignor, Excess, Group, GroupName, Phase, Racks, Resolution, State};

use super::due::Work;
use super::resolve::Topics;

/// The inputs that the plans of all groups share.
#[derive(Clone)]
pub(super) struct Planner {
    pub(super) assignor: &'static dyn Assignor,
    pub(super) topics: Arc<Topics>,
}

/// The changes to propose for a group.
#[derive(Default)]
pub(super) struct Plan {
    /// The next part of the resolution, and whether it is the last one.
    pub(super) resolution: Option<(Resolution, bool)>,
    /// The members that exceed a limit; `None` if this was not checked.
    pub(super) excess: Option<Excess>,
    pub(super) target: Option<Action>,
}

impl Planner {
    pub(super) fn plan(
        &self,
        state: &State,
        name: &GroupName,
        work: Work,
        racks: impl FnOnce(&Group) -> Racks,
    ) -> Plan {
        let mut plan = Plan::default();
        // In a classic group, a member computes the assignment.
        let group = state.group(name).filter(|group| group.generation().is_none());
        let Some(group) = group.filter(|group| group.phase() != Phase::Empty) else {
            return Plan { excess: Some(Excess::new()), ..plan };
        };
        let resolves = match work {
            Work::Resolve | Work::Both => true,
            Work::Assign => !group.is_resolved(),
            Work::AssignUnresolved => false,
        };
        if resolves {
            let find = |selector: &_| self.topics.find(selector);
            let found = group.plan_resolution(self.topics.index(), state.partition_room(), find);
            let part = found.resolution.unknown_part(group.resolution());
            plan.resolution = Some(part).filter(|(part, _)| !part.is_empty());
            plan.excess = Some(found.excess);
        }
        // The target waits for new subscriptions, unless they cannot be resolved.
        let assigns =
            if group.is_resolved() { work != Work::Resolve } else { plan.resolution.is_none() };
        if assigns && group.phase() == Phase::Assigning {
            plan.target = state.plan_assign(name, self.assignor, &racks(group));
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use duramen_group::{
        Bound, Change, Command, Join, MemberId, Outcome, Subscription, UniformSticky,
    };
    use duramen_types::{Timestamp, TopicId};

    use super::*;

    #[test]
    fn member_over_a_limit_does_not_freeze_its_group() {
        let mut topics = Topics::default();
        let (mut state, name) = (State::default(), GroupName::new("g").unwrap());
        let apply = |state: &mut State, action| {
            let change = Change::Group { group: name.clone(), action };
            let outcome = state.apply(&Command { at: Timestamp::EPOCH, change }).outcome;
            assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        };
        let id = |text| MemberId::new(text).unwrap();
        for (number, text, partitions) in [(1, "huge", 100_001), (2, "small", 3)] {
            topics.topics.insert(text.into(), (TopicId::from_bytes([number; 16]), partitions));
            let join = Join {
                member: id(text),
                instance: None,
                client: "".into(),
                rack: "".into(),
                subscription: Subscription::to_names([text]),
                session_ms: 10_000,
                revocation_ms: 10_000,
            };
            apply(&mut state, Action::Join(join));
        }
        let planner = Planner { assignor: &UniformSticky, topics: topics.into() };
        let first = planner.plan(&state, &name, Work::Both, |_| Racks::new());
        assert_eq!(first.target, None);
        apply(&mut state, Action::Resolve(first.resolution.unwrap().0));
        let second = planner.plan(&state, &name, Work::Assign, |_| Racks::new());
        apply(&mut state, second.target.expect("the other member gets its partitions"));
        assert_eq!(state.group(&name).unwrap().assignment(&id("small")).unwrap().granted.len(), 3);
        assert_eq!(second.excess, Some([(id("huge"), Bound::Partitions)].into()));
    }
}
