//! The links between hosts. Several faults can affect a link at the same time. When all of them
//! have ended, the network is healthy again.

use std::collections::BTreeMap;
use std::time::Duration;

use turmoil::Sim;

/// The state of a link that a fault requests. The strongest request wins; the variants are in
/// ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Link {
    #[default]
    Healthy,
    /// Packets wait until the fault ends.
    Held,
    /// Packets from the first to the second host are dropped.
    CutForward,
    /// Packets from the second to the first host are dropped.
    CutBackward,
    Cut,
}

/// Two host names in alphabetical order.
type Pair = (String, String);

fn pair(a: &str, b: &str) -> Pair {
    if a < b { (a.into(), b.into()) } else { (b.into(), a.into()) }
}

/// The network of a simulation.
#[derive(Debug, Default)]
pub(super) struct Network {
    hosts: Vec<String>,
    requests: BTreeMap<u64, Vec<(Pair, Link)>>,
    current: BTreeMap<Pair, Link>,
    latency_ms: u64,
    next: u64,
}

impl Network {
    pub(super) fn new(latency_ms: u64) -> Self {
        Self { latency_ms, ..Self::default() }
    }

    pub(super) fn add_host(&mut self, name: &str) {
        self.hosts.push(name.to_owned());
    }

    fn others(&self, name: &str) -> impl Iterator<Item = &String> {
        self.hosts.iter().filter(move |host| *host != name)
    }

    /// Requests a state for both directions of these links. Returns a number for
    /// [`withdraw`](Self::withdraw).
    pub(super) fn request(
        &mut self,
        sim: &Sim<'_>,
        between: &[(String, String)],
        link: Link,
    ) -> u64 {
        let requests = between.iter().map(|(a, b)| (pair(a, b), link));
        self.insert(sim, requests.collect())
    }

    /// Requests that packets in one direction are dropped, from the first to the second host of
    /// each pair.
    pub(super) fn request_one_way(&mut self, sim: &Sim<'_>, between: &[(String, String)]) -> u64 {
        let requests = between.iter().map(|(from, to)| {
            let link = if from < to { Link::CutForward } else { Link::CutBackward };
            (pair(from, to), link)
        });
        self.insert(sim, requests.collect())
    }

    fn insert(&mut self, sim: &Sim<'_>, requests: Vec<(Pair, Link)>) -> u64 {
        self.next += 1;
        self.requests.insert(self.next, requests);
        self.follow(sim);
        self.next
    }

    /// Withdraws a request.
    pub(super) fn withdraw(&mut self, sim: &Sim<'_>, request: u64) {
        self.requests.remove(&request);
        self.follow(sim);
    }

    /// Sets all links to their strongest requested state.
    fn follow(&mut self, sim: &Sim<'_>) {
        let mut wanted: BTreeMap<Pair, Link> = BTreeMap::new();
        for (pair, link) in self.requests.values().flatten() {
            let strongest = wanted.entry(pair.clone()).or_default();
            *strongest = match (*strongest, *link) {
                (Link::CutForward, Link::CutBackward) | (Link::CutBackward, Link::CutForward) => {
                    Link::Cut
                }
                (one, other) => one.max(other),
            };
        }
        let gone: Vec<Pair> =
            self.current.keys().filter(|pair| !wanted.contains_key(*pair)).cloned().collect();
        for pair in gone {
            self.set(sim, &pair, Link::Healthy);
        }
        for (pair, link) in wanted {
            if self.current.get(&pair) != Some(&link) {
                self.set(sim, &pair, link);
            }
        }
    }

    fn set(&mut self, sim: &Sim<'_>, pair: &Pair, link: Link) {
        let (a, b) = (pair.0.as_str(), pair.1.as_str());
        match self.current.remove(pair).unwrap_or_default() {
            Link::Healthy => {}
            Link::Held => sim.release(a, b),
            Link::CutForward | Link::CutBackward | Link::Cut => sim.repair(a, b),
        }
        match link {
            Link::Healthy => return,
            Link::Held => sim.hold(a, b),
            Link::CutForward => sim.partition_oneway(a, b),
            Link::CutBackward => sim.partition_oneway(b, a),
            Link::Cut => sim.partition(a, b),
        }
        self.current.insert(pair.clone(), link);
    }

    /// Runs code while all messages of a host are dropped, because a machine without power cannot
    /// close its connections.
    pub(super) fn silenced<'a>(
        &mut self,
        sim: &mut Sim<'a>,
        host: &str,
        work: impl FnOnce(&mut Sim<'a>),
    ) {
        let others: Vec<String> = self.others(host).cloned().collect();
        for other in &others {
            sim.partition(host, other.as_str());
        }
        work(sim);
        for other in &others {
            sim.repair(host, other.as_str());
            let pair = pair(host, other);
            if let Some(link) = self.current.remove(&pair) {
                self.set(sim, &pair, link);
            }
        }
    }

    /// Sets the maximum latency of a host's links in milliseconds. `None` restores the default.
    pub(super) fn set_latency(&self, sim: &Sim<'_>, host: &str, ms: Option<u64>) {
        for other in self.others(host) {
            let (a, b) = (host, other.as_str());
            let (least, most) = ms.map_or((1, self.latency_ms), |ms| (ms / 4, ms));
            // First set both limits to the minimum, because the maximum must never be lower.
            sim.set_link_latency(a, b, Duration::from_millis(least));
            sim.set_link_max_message_latency(a, b, Duration::from_millis(most.max(least)));
        }
    }

    /// Sets the loss rate of a host's links, in packets per million. A lost packet breaks its
    /// connection.
    pub(super) fn set_loss(&self, sim: &mut Sim<'_>, host: &str, per_million: u32) {
        for other in self.others(host) {
            let rate = f64::from(per_million) / 1e6;
            sim.set_link_fail_rate(host, other.as_str(), rate);
        }
    }
}
