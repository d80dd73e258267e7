//! The process of a node: its configuration, its listeners and the faults that `dev` injects.

pub mod faults;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod limits;
mod server;

pub use server::ServerArgs;
pub use server::health::HealthArgs;
pub use server::{
    CONSOLE_ENVIRONMENT, ENVIRONMENT, EXTERNAL_ENVIRONMENT, PROTOCOL_ENVIRONMENT, Protocol,
    SECURITY_ENVIRONMENT,
};

duramen_command::impl_run! {
    ServerArgs => server::run,
    HealthArgs => server::health::run,
}
