//! Counts requests as the store sees them: each attempt is one.

const REQUESTS: &str = "duramen_store_requests_total";
const BYTES: &str = "duramen_store_bytes_total";
const ERRORS: &str = "duramen_store_errors_total";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Put,
    Get,
    Size,
    Delete,
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The request has transferred this many bytes of an object.
    Done(u64),
    Failed,
    /// There was no connection, so the store has seen no request.
    NotSent,
}

/// Counts a request when it is dropped, because callers drop a request at its deadline.
pub(crate) struct Attempt {
    operation: Operation,
    outcome: Outcome,
}

impl Attempt {
    pub(crate) const fn start(operation: Operation) -> Self {
        Self { operation, outcome: Outcome::Failed }
    }

    pub(crate) fn finish(mut self, outcome: Outcome) {
        self.outcome = outcome;
        drop(self);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let operation = match self.operation {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::Size => "size",
            Operation::Delete => "delete",
            Operation::List => "list",
        };
        let (requests, bytes, errors) = match self.outcome {
            Outcome::Done(bytes) => (1, bytes, 0),
            Outcome::Failed => (1, 0, 1),
            Outcome::NotSent => (0, 0, 1),
        };
        let labels = [("operation", operation)];
        metrics::counter!(REQUESTS, &labels).increment(requests);
        metrics::counter!(BYTES, &labels).increment(bytes);
        metrics::counter!(ERRORS, &labels).increment(errors);
    }
}
