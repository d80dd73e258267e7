//! The process of a node: its configuration, its listeners and the faults that `dev` injects.

pub mod faults;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod limits;
mod server;

pub use server::health::HealthArgs;
pub use server::{Protocol, ServerArgs, TierArgs, variables, write_catalogs_inline};

duramen_command::impl_run! {
    ServerArgs => server::run,
    HealthArgs => server::health::run,
}
