//! Tests queues on clusters of real processes.

mod command_line;
mod delivery;
mod load;
mod sessions;
mod telemetry;
mod worker;
