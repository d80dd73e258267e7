//! Limits the requests in flight to an overloaded node.
//!
//! Sending a batch that is then rejected wastes capacity that accepted batches could use. Therefore
//! the window halves with every rejection, and grows by one whenever a whole window was accepted,
//! as in TCP.

/// The number of requests that may be in flight: 1 ≤ now ≤ most.
#[derive(Debug)]
pub(super) struct Pace {
    now: usize,
    most: usize,
    /// Requests accepted since the window last changed.
    accepted: usize,
}

impl Pace {
    pub(super) const fn new(most: usize) -> Self {
        Self { now: most, most, accepted: 0 }
    }

    pub(super) const fn window(&self) -> usize {
        self.now
    }

    pub(super) fn accepted(&mut self) {
        self.accepted += 1;
        if self.now < self.most && self.accepted >= self.now {
            self.now += 1;
            self.accepted = 0;
        }
    }

    pub(super) fn refused(&mut self) {
        self.now = (self.now / 2).max(1);
        self.accepted = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_halves_on_rejection_and_grows_by_one_per_accepted_window() {
        let mut pace = Pace::new(5);
        let mut windows = vec![pace.window()];
        for _ in 0..3 {
            pace.refused();
            windows.push(pace.window());
        }
        assert_eq!(windows, [5, 2, 1, 1]);
        let mut accepted = 0;
        for wanted in 2..=5 {
            while pace.window() < wanted {
                pace.accepted();
                accepted += 1;
            }
        }
        assert_eq!(accepted, 1 + 2 + 3 + 4);
        (0..100).for_each(|_| pace.accepted());
        assert_eq!(pace.window(), 5);
    }
}
