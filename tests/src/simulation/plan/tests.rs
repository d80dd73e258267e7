//! Tests what the seeds draw.

use duramen_metadata::ConfigKey;

use super::*;
use crate::simulation::fault::FaultKind;

fn plans(preset: &Preset) -> Vec<Plan> {
    (0..1_000).map(|seed| Plan::draw(seed, preset)).collect()
}

#[test]
fn seeds_draw_every_fault_setting_level_and_pair_of_loads() {
    let plans = plans(&Preset::default());
    for kind in FaultKind::ALL {
        assert!(plans.iter().flat_map(|it| &it.episodes).any(|it| it.kind == kind), "{kind:?}");
    }
    for key in ConfigKey::ALL {
        assert!(
            plans.iter().flat_map(|it| &it.topics).any(|it| it.settings.contains_key(&key)),
            "{key:?}"
        );
    }
    assert!(RELEASED.iter().all(|level| plans.iter().any(|it| it.level == *level)));
    assert!(plans.iter().any(|it| it.is_wide));
    for &one in Load::ALL {
        for &other in Load::ALL {
            let may_meet = one.goes_with(other);
            assert_eq!(
                plans.iter().any(|it| it.has(one) && it.has(other)),
                may_meet,
                "{one:?} {other:?}"
            );
        }
    }
}

#[test]
fn no_plan_destroys_two_disks_or_disturbs_a_sickness() {
    for plan in plans(&Preset::default()) {
        let of = |kind| plan.episodes.iter().filter(|one| one.kind == kind).count();
        assert!(of(FaultKind::Wipe) + of(FaultKind::BitFlip) <= 1);
        assert!(of(FaultKind::Join) <= 1);
        if let Some(Sickness { episode, calm_at, may_hit_majority: false }) = plan.sickness {
            let time = calm_at..episode.at + episode.lasts;
            assert_eq!(plan.episodes.iter().filter(|it| time.contains(&it.at)).count(), 1);
        }
    }
}

#[test]
fn given_load_meets_many_kinds_of_faults() {
    for plan in plans(&Preset { loads: [Load::Records].into(), faults: None }) {
        let kinds: BTreeSet<_> = plan.episodes.iter().map(|episode| episode.kind).collect();
        assert!(kinds.len() >= 8, "seed {} has {kinds:?}", plan.seed);
    }
}

#[test]
fn plans_contain_only_the_selected_kinds_and_upgrades() {
    for plan in plans(&Preset { faults: Some(vec![FaultKind::Kill]), ..Preset::default() }) {
        assert!(
            plan.episodes.iter().all(|it| matches!(it.kind, FaultKind::Kill | FaultKind::Upgrade))
        );
    }
}

#[test]
fn topic_of_a_group_has_a_producer() {
    for plan in plans(&Preset::default()).iter().filter(|it| !it.members.is_empty()) {
        assert!(plan.producers.iter().any(|it| it.topic == 0), "{}", plan.seed);
    }
}
