//! Statistics of the injected faults and the recovery times.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::Nemesis;

#[derive(Clone, Debug, Default)]
struct FaultFigures {
    rounds: u64,
    effective: u64,
    leader_hits: u64,
    recoveries: Vec<Duration>,
}

/// Statistics for each kind of fault.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    injected: BTreeMap<Nemesis, FaultFigures>,
}

impl Tally {
    /// Counts a round: whether the fault had an effect, whether it affected a leader, and how long
    /// after its end every partition worked again.
    pub fn count(
        &mut self,
        nemesis: Nemesis,
        effective: bool,
        hit_leader: bool,
        recovery: Duration,
    ) {
        let injected = self.injected.entry(nemesis).or_default();
        injected.rounds += 1;
        injected.effective += u64::from(effective);
        injected.leader_hits += u64::from(hit_leader);
        injected.recoveries.push(recovery);
    }

    /// Returns the faults that never had an effect, including those that should affect leaders but
    /// never did.
    #[must_use]
    pub fn idle(&self) -> Vec<Nemesis> {
        let is_idle = |(nemesis, injected): &(&Nemesis, &FaultFigures)| {
            injected.effective == 0 || (nemesis.aims_at_leaders() && injected.leader_hits == 0)
        };
        self.injected.iter().filter(is_idle).map(|(nemesis, _)| *nemesis).collect()
    }

    /// Returns the results for each fault by its name.
    #[must_use]
    pub fn figures(&self) -> Value {
        let figures = |injected: &FaultFigures| {
            let (median, worst) = median_and_worst(&injected.recoveries);
            json!({
                "rounds": injected.rounds,
                "felt": injected.effective,
                "leader_hits": injected.leader_hits,
                "recovery_median_ms": median,
                "recovery_worst_ms": worst,
            })
        };
        self.injected
            .iter()
            .map(|(nemesis, injected)| (nemesis.to_string(), figures(injected)))
            .collect()
    }

    /// Returns the median and the maximum recovery time over all faults, in milliseconds.
    #[must_use]
    pub fn recovery(&self) -> (u64, u64) {
        let all: Vec<_> =
            self.injected.values().flat_map(|injected| &injected.recoveries).copied().collect();
        median_and_worst(&all)
    }
}

fn median_and_worst(times: &[Duration]) -> (u64, u64) {
    let mut times = times.to_vec();
    times.sort_unstable();
    let ms = |time: Option<&Duration>| {
        time.map_or(0, |time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    };
    (ms(times.get(times.len() / 2)), ms(times.last()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nemesis_without_effect_is_idle() {
        let mut tally = Tally::default();
        let ms = Duration::from_millis;
        tally.count(Nemesis::CutRing, false, true, ms(1));
        tally.count(Nemesis::KillLeader, true, false, ms(1));
        tally.count(Nemesis::KillOne, true, false, ms(5));
        tally.count(Nemesis::KillOne, false, true, ms(3));
        tally.count(Nemesis::KillOne, true, false, ms(9));
        assert_eq!(tally.idle(), [Nemesis::KillLeader, Nemesis::CutRing]);
        let figures = tally.figures();
        assert_eq!(figures["kill-one"]["recovery_median_ms"], 5);
        assert_eq!(figures["kill-one"]["recovery_worst_ms"], 9);
        assert_eq!(figures["kill-one"]["leader_hits"], 1);
        assert_eq!(tally.recovery(), (3, 9));
    }
}
