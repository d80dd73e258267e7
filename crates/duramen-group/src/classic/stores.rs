//! Requests to replicate the generations of a classic group.

/// The progress of a group's store requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stores {
    /// The number of the last request.
    last: u64,
    /// The last request whose outcome is known.
    done: u64,
    /// The generation of the last request.
    requested: u32,
    /// The last generation that is known to be replicated; 0 for a new group.
    replicated: u32,
}

impl Stores {
    pub(super) const fn after(generation: u32) -> Self {
        Self { last: 0, done: 0, requested: generation, replicated: generation }
    }

    pub(super) const fn are_done(&self) -> bool {
        self.last == self.done
    }

    /// Returns the number of a new request.
    pub(super) const fn begin(&mut self, generation: u32) -> u64 {
        self.last += 1;
        self.requested = generation;
        self.last
    }

    pub(super) fn finish(&mut self, store: u64, is_stored: bool) {
        self.done = self.done.max(store);
        if is_stored && store == self.last {
            self.replicated = self.requested;
        }
    }

    /// Returns the replicated generation, unless there is none or it may have been replaced.
    pub(super) fn generation(&self) -> Option<u32> {
        Some(self.replicated).filter(|number| *number > 0 && *number == self.requested)
    }
}
