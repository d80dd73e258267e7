//! The faults of a plan, and their times.

use std::time::Duration;

use duramen_types::FeatureLevel;

use super::{Load, Plan, Preset, Rng};
use crate::simulation::fault::FaultKind;

/// Minimum time with random faults in a long run.
const LONG_FAULTS: Duration = Duration::from_secs(62);

/// The time with random faults in the other runs.
const SHORT_FAULTS: Duration = Duration::from_secs(25);

/// Long enough for a coordinator to fail to send a verdict, and for the next transaction to time out.
const LONG_OUTAGE: Duration = Duration::from_secs(18);

/// How long a node stays sick.
const SICK_FOR: Duration = Duration::from_secs(35);

/// Time without faults before a sickness, in which stopped nodes return and the loads get going.
const CALM_FOR: Duration = Duration::from_secs(6);

/// The faults that affect one node for as long as they are asked to.
const SICKNESSES: [FaultKind; 12] = [
    FaultKind::Stop,
    FaultKind::CutLeader,
    FaultKind::CutOneWay,
    FaultKind::Hold,
    FaultKind::Latency,
    FaultKind::RefusePeers,
    FaultKind::NarrowLink,
    FaultKind::DiskFull,
    FaultKind::SlowDisk,
    FaultKind::NarrowDisk,
    FaultKind::HungDisk,
    FaultKind::WrongStore,
];

/// A fault with its time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Episode {
    /// Time since the beginning of the faults.
    pub(crate) at: Duration,
    pub(crate) lasts: Duration,
    pub(crate) kind: FaultKind,
}

/// A long fault while there are no others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sickness {
    pub(crate) episode: Episode,
    /// When all earlier faults end.
    pub(crate) calm_at: Duration,
    /// Whether it may affect a majority. Clients then need not make progress.
    pub(crate) may_hit_majority: bool,
}

impl Plan {
    pub(super) fn draw_faults(&mut self, preset: &Preset) {
        let rng = &Rng::new(self.seed, 7);
        // Wrong clocks hide deliveries that are a few seconds early.
        let has_leases = [Load::Queue, Load::Amqp, Load::ServiceBus, Load::Settings]
            .into_iter()
            .any(|it| self.has(it));
        self.has_wrong_clocks = !has_leases
            || self.seed.is_multiple_of(3)
            || preset.faults == Some(vec![FaultKind::Clock]);
        let mut kinds = preset.faults.clone().unwrap_or_else(|| FaultKind::ALL.to_vec());
        kinds.retain(|kind| self.can_have(*kind));
        let sickness = self.draw_sickness(rng, &kinds);
        if *preset == Preset::default() {
            rng.shuffle(&mut kinds);
            kinds.truncate(rng.pick(&[5, 10, usize::MAX]));
        }
        let is_long = if preset.loads.is_empty() {
            sickness.is_none() && rng.percent(15)
        } else {
            has_leases || self.has(Load::Records)
        };
        self.faults_for = if is_long {
            LONG_FAULTS + Duration::from_millis(rng.of(0..=12_000))
        } else {
            SHORT_FAULTS
        };
        let is_thorough = is_long
            && !preset.loads.is_empty()
            && (self.has(Load::Records) || self.has(Load::Queue));
        self.acknowledged_min = if is_thorough { 1_000 } else { 30 };
        self.kinds_min = kinds.len().min(if is_thorough { 5 } else { 1 });
        self.episodes = draw_episodes(self.seed, &kinds, self.faults_for);
        if sickness.is_none() {
            self.add_outages(rng, &kinds);
        }
        if self.level < FeatureLevel::NEWEST {
            for _ in 0..self.nodes {
                let at = self.share_of_faults(rng.of(5..=75));
                self.episodes.push(Episode { at, lasts: Duration::ZERO, kind: FaultKind::Upgrade });
            }
        }
        if let Some(kind) = sickness {
            self.add_sickness(rng, kind);
        }
        if self.tier_interval.is_some() && (rng.percent(60) || self.has(Load::Transactions)) {
            self.lost_at = Some(self.share_of_faults(rng.of(50..=99)));
        }
        if *preset == Preset::default() {
            self.common_fault = self.draw_common_fault();
            self.add_catalog_outage(rng);
        }
        if let Some(common) = self.common_fault {
            // Their end would also end the common fault on their node.
            self.episodes.retain(|it| it.kind != common.kind || it.at + it.lasts < common.at);
        }
        self.episodes.sort_by_key(|episode| episode.at);
    }

    /// The restore then has an old catalog, and retention has deleted some of its objects.
    fn add_catalog_outage(&mut self, rng: &Rng) {
        let lasts = Duration::from_secs(rng.of(17..=21));
        let at = self.faults_for.saturating_sub(lasts);
        // The other loads seldom exceed their retention.
        let percent = if self.has(Load::Bulk) { 80 } else { 30 };
        if self.lost_at.is_some() && self.is_after_sickness(at) && rng.percent(percent) {
            self.episodes.push(Episode { at, lasts, kind: FaultKind::CatalogDenied });
            self.lost_at = Some(self.share_of_faults(99));
        }
    }

    fn is_after_sickness(&self, at: Duration) -> bool {
        self.sickness.is_none_or(|it| it.episode.at + it.episode.lasts < at)
    }

    /// Whether a fault moves a clock.
    pub(crate) fn has_clock_jumps(&self) -> bool {
        self.episodes.iter().chain(&self.common_fault).any(|it| it.kind == FaultKind::Clock)
    }

    /// Whether a majority may have the same wrong time. The checks of most loads rely on its time.
    pub(in crate::simulation) fn allows_wrong_time(&self) -> bool {
        let timeless = [Load::Records, Load::Kafka, Load::Bulk, Load::Group];
        self.loads.iter().all(|it| timeless.contains(it))
    }

    /// Nodes share their source of time, and equal disks fill up together.
    fn draw_common_fault(&self) -> Option<Episode> {
        let rng = Rng::new(self.seed, 11);
        let kind = if self.allows_wrong_time() && rng.percent(40) {
            FaultKind::Clock
        } else if rng.percent(30) {
            FaultKind::DiskFull
        } else {
            return None;
        };
        let lasts = Duration::from_millis(rng.of(4_000..=9_000));
        let at = self.faults_for.saturating_sub(lasts);
        self.is_after_sickness(at).then_some(Episode { at, lasts, kind })
    }

    fn share_of_faults(&self, percent: u64) -> Duration {
        self.faults_for * u32::try_from(percent).unwrap_or(0) / 100
    }

    fn can_have(&self, kind: FaultKind) -> bool {
        match kind {
            FaultKind::Clock => self.has_wrong_clocks,
            FaultKind::StoreDown
            | FaultKind::StoreThrottled
            | FaultKind::WrongStore
            | FaultKind::CatalogDenied => self.tier_interval.is_some(),
            // The level determines these.
            FaultKind::Upgrade => false,
            _ => true,
        }
    }

    fn draw_sickness(&self, rng: &Rng, kinds: &[FaultKind]) -> Option<FaultKind> {
        let mut possible = SICKNESSES.to_vec();
        if self.has(Load::Bulk) {
            // Only this load fills a link.
            possible.extend([FaultKind::NarrowLink; 13]);
        }
        // Only its own diagnosis moves clients away from such a node.
        possible.extend([FaultKind::HungDisk, FaultKind::HungDisk, FaultKind::RefusePeers]);
        possible.retain(|kind| kinds.contains(kind));
        let percent = if self.has(Load::Bulk) { 60 } else { 30 };
        // The nodes of earlier releases do not step aside.
        let is_sick =
            self.level == FeatureLevel::NEWEST && !possible.is_empty() && rng.percent(percent);
        is_sick.then(|| rng.pick(&possible))
    }

    /// Adds a sickness before or after the random faults.
    fn add_sickness(&mut self, rng: &Rng, kind: FaultKind) {
        let mut calm_at = Duration::ZERO;
        // After a loss of data, the sick node could be one of only two replicas.
        if rng.percent(50) && !self.episodes.iter().any(|episode| destroys_data(episode.kind)) {
            calm_at = self.faults_for;
        } else {
            self.episodes.iter_mut().for_each(|episode| episode.at += CALM_FOR + SICK_FOR);
        }
        let episode = Episode { at: calm_at + CALM_FOR, lasts: SICK_FOR, kind };
        let may_hit_majority = rng.percent(15);
        self.episodes.extend(std::iter::repeat_n(episode, if may_hit_majority { 4 } else { 1 }));
        self.sickness = Some(Sickness { episode, calm_at, may_hit_majority });
        self.faults_for += CALM_FOR + SICK_FOR;
    }

    /// Adds the outages after which sessions and transactions time out.
    fn add_outages(&mut self, rng: &Rng, kinds: &[FaultKind]) {
        let kind = rng.pick(&[FaultKind::CutMinority, FaultKind::Hold]);
        if (self.has(Load::Group) || self.has(Load::Transactions)) && kinds.contains(&kind) {
            let at = Duration::from_millis(rng.of(2_000..=18_000));
            self.isolation =
                Some(Episode { at, lasts: Duration::from_millis(rng.of(3_000..=8_000)), kind });
        }
        if self.has(Load::Transactions) && kinds.contains(&FaultKind::CutLeader) && rng.percent(20)
        {
            self.has_sole_replicas = true;
            let at = Duration::from_millis(rng.of(500..=2_500));
            self.episodes.retain(|it| !destroys_data(it.kind) && it.at > at + LONG_OUTAGE);
            self.episodes.push(Episode { at, lasts: LONG_OUTAGE, kind: FaultKind::CutLeader });
        }
    }
}

/// Chooses a sequence of faults, some of them overlapping, with quiet periods. Every kind occurs
/// before any is repeated.
fn draw_episodes(seed: u64, kinds: &[FaultKind], faults_for: Duration) -> Vec<Episode> {
    let rng = Rng::new(seed, 2);
    let mut episodes = Vec::new();
    let mut menu = Vec::new();
    let mut at = Duration::from_millis(rng.of(500..=2_500));
    while at + Duration::from_secs(2) < faults_for && !kinds.is_empty() {
        if menu.is_empty() {
            menu = kinds.to_vec();
            rng.shuffle(&mut menu);
        }
        let Some(kind) = menu.pop() else { break };
        if is_once(kind) && episodes.iter().any(|done: &Episode| excludes(done.kind, kind)) {
            at += Duration::from_millis(rng.of(100..=500));
            continue;
        }
        let lasts = match rng.of(0..=9) {
            0..=3 => rng.of(200..=1_200),
            4..=7 => rng.of(1_200..=4_000),
            _ => rng.of(4_000..=9_000),
        };
        let lasts = Duration::from_millis(lasts);
        episodes.push(Episode { at, lasts, kind });
        at += match rng.of(0..=9) {
            // Overlaps with this fault.
            0..=3 => Duration::from_millis(rng.of(100..=1_500)),
            4..=7 => lasts + Duration::from_millis(rng.of(300..=2_000)),
            _ => lasts + Duration::from_millis(rng.of(2_000..=5_000)),
        };
    }
    episodes
}

/// Returns whether the fault may occur only once per run. A cluster grows by at most one node. At
/// most one disk may lose durable data, because acknowledged records survive only while a majority
/// of a partition's replicas keep theirs.
fn is_once(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::Join | FaultKind::Wipe | FaultKind::BitFlip)
}

fn excludes(done: FaultKind, kind: FaultKind) -> bool {
    done == kind || (destroys_data(done) && destroys_data(kind))
}

fn destroys_data(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::Wipe | FaultKind::BitFlip)
}
