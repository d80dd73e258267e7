//! Injects faults for testing clients: plans, schedules, and their effects in a node.
//!
//! `dev` owns the plan and the schedule. It kills and freezes nodes itself. For all other faults,
//! it sends orders to the nodes' stdin, and the nodes report their effects on stdout.
//!
//! ```text
//!  plan.toml ─▶ Plan ─▶ Schedule ─▶ dev ──Order──▶ NodeFaults ─▶ disk, listener, broker
//!               seed ──────┘         ▲                │
//!                                    └────Report──────┘
//! ```

mod draw;
mod kind;
mod message;
mod node;
mod plan;
mod read;
mod schedule;

pub use draw::mix;
pub use kind::{Kind, Shape};
pub use message::{Order, Report};
pub(crate) use node::{NodeFaults, REPORTS_WAITING};
pub use plan::{Plan, Target};
pub use schedule::{Change, Occurrence, Schedule, fault_of};

/// A plan with all kinds of faults and explanations.
pub const EXAMPLE: &str = include_str!("faults/example.toml");
