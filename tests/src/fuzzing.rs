//! Tests every decoder of data from disk or network with random damage.
//!
//! Two drivers use the same table of decoders (`table`): `duramen-fuzz`, which mutates valid inputs
//! chosen by a seed, and the coverage-guided driver in `tests/fuzz`. For every input:
//! - the decoder does not panic or hang;
//! - accepted values can be encoded and decoded again, and satisfy the invariants of their crate;
//! - the decoder stays within its memory limit, whatever lengths the input contains;
//! - it uses less than a second of CPU time.

mod auth;
mod corpus;
mod drive;
mod group;
mod judge;
mod metadata;
mod mutate;
mod network;
mod planted;
mod queue;
mod records;
mod schemas;
mod table;
mod transaction;
mod worker;

pub use corpus::corpus_dir;
pub use drive::{FuzzError, Sizes, coverage, replay, run};
pub use duramen_env::fuzz::{Decoder, Verdict};
pub use judge::{Judged, SLOW_MICROS, judge};
pub use mutate::Inputs;
pub use table::{all, find};
pub use worker::{Order, Tally, work};
