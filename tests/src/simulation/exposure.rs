//! Tells from its plan whether a seed can show a planted bug.
//!
//! A search need not run the other seeds. A condition that is too narrow can only delay a find.

use duramen_env::planted::Planted;
use duramen_types::FeatureLevel;

use super::fault::FaultKind;
use super::load::{Load, Preset};
use super::plan::Plan;

/// Whether a seed without options draws the features and faults that a bug needs.
pub(crate) fn may_show(seed: u64, bug: Planted) -> bool {
    let plan = Plan::draw(seed, &Preset::default());
    let sickness = plan.sickness.map(|it| it.episode.kind);
    match bug {
        Planted::CountCopiesAsRecords | Planted::CopyColdBacklog => {
            plan.has(Load::Backlog) && plan.tier_interval.is_some()
        }
        Planted::RepeatSlowAppends | Planted::WaitForSlowFollower => {
            plan.has(Load::Bulk) && sickness.is_some()
        }
        Planted::FetchPastLostMarker => plan.has(Load::Transactions) && plan.lost_at.is_some(),
        Planted::RequireOldestObjects => {
            plan.lost_at.is_some() && plan.topics.iter().any(|it| it.is_tiered() && it.is_limited())
        }
        Planted::IgnoreHungDisk => sickness == Some(FaultKind::HungDisk),
        Planted::IgnoreIsolation => sickness.is_some(),
        Planted::TrustEmptyStore => plan.episodes.iter().any(|it| it.kind == FaultKind::WrongStore),
        Planted::CopyWithSendersRights => plan.has(Load::Rights),
        Planted::FinalizeDespiteOldNodes => plan.level < FeatureLevel::NEWEST,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_draw_what_each_bug_needs() {
        for bug in Planted::ALL {
            let seeds = (1..=300).filter(|seed| may_show(*seed, bug));
            assert_eq!(seeds.take(5).count(), 5, "{}", bug.name());
        }
    }
}
