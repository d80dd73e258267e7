//! A worker is a process that tests one decoder, so that a crash can be attributed to one input.
//!
//! Before each input, the worker writes the input's number to a file. If the process ends with a
//! panic, an abort or a stack overflow, the driver reads the number and generates the input again.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::time::Duration;

use duramen_env::Env;
use duramen_env::fuzz::{Decoder, Verdict};
use serde::{Deserialize, Serialize};

use super::judge::{Wrong, judge};
use super::mutate::Inputs;

/// Maximum number of findings per worker.
const FINDINGS_MAX: usize = 5;

/// The task of a worker.
#[derive(Clone, Debug)]
pub struct Order {
    /// Seed for generating the inputs.
    pub seed: u64,
    /// Number of the first input.
    pub from: u64,
    /// Duration of the run. The stored inputs are always tested.
    pub time: Duration,
    /// Number of mutated inputs that are tested even after the time is over.
    pub inputs: u64,
    /// File for the number of the current input.
    pub progress: PathBuf,
}

/// The results of a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// Number of tested inputs.
    pub executions: u64,
    /// Number of inputs that the decoder accepted.
    pub accepted: u64,
    /// Maximum CPU time for one input, in microseconds.
    pub slowest_us: u64,
    /// Maximum memory for one input, in bytes.
    pub peak_bytes: usize,
    /// Number of decoded values that violated an invariant.
    pub broken: u64,
    /// Number of inputs that exceeded the memory limit.
    pub over_allocations: u64,
    /// Number of inputs that exceeded the time limit.
    pub slow: u64,
    /// Numbers of the failed inputs, with descriptions.
    pub failures: Vec<(u64, String)>,
}

impl Tally {
    /// Adds the results of another worker for the same decoder.
    pub fn add(&mut self, other: Self) {
        self.executions += other.executions;
        self.accepted += other.accepted;
        self.slowest_us = self.slowest_us.max(other.slowest_us);
        self.peak_bytes = self.peak_bytes.max(other.peak_bytes);
        self.broken += other.broken;
        self.over_allocations += other.over_allocations;
        self.slow += other.slow;
        self.failures.extend(other.failures);
    }

    fn count(&mut self, decoder: &Decoder, number: u64, input: &[u8]) {
        let judged = judge(decoder, input);
        self.executions += 1;
        self.accepted += u64::from(judged.verdict == Verdict::Accepted);
        self.slowest_us = self.slowest_us.max(judged.micros);
        self.peak_bytes = self.peak_bytes.max(judged.peak_bytes);
        let how = match judged.wrong {
            None => return,
            Some(Wrong::Broken(what)) => {
                self.broken += 1;
                what.to_owned()
            }
            Some(Wrong::Memory { limit }) => {
                self.over_allocations += 1;
                format!("used {} bytes of memory, {limit} allowed", judged.peak_bytes)
            }
            Some(Wrong::Slow) => {
                self.slow += 1;
                format!("took {} us", judged.micros)
            }
        };
        if self.failures.len() < FINDINGS_MAX {
            self.failures.push((number, how));
        }
    }
}

/// Tests a decoder until both the time and the required inputs are used up, or there are enough
/// findings.
///
/// # Errors
/// The progress file cannot be written.
pub fn work(decoder: Decoder, order: &Order) -> io::Result<Tally> {
    let inputs = Inputs::new(decoder, order.seed);
    let progress = File::create(&order.progress)?;
    let clock = Env::real().clock;
    let begin = clock.monotonic();
    let mut tally = Tally::default();
    let required = inputs.stored().saturating_add(order.inputs);
    let mut number = order.from;
    while tally.failures.len() < FINDINGS_MAX
        && (number < required || clock.monotonic().saturating_sub(begin) < order.time)
    {
        progress.write_all_at(&number.to_le_bytes(), 0)?;
        let input = inputs.nth(number);
        tally.count(&decoder, number, &input);
        number += 1;
    }
    Ok(tally)
}
