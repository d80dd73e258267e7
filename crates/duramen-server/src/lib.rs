//! The process of a node: its configuration, its listeners and the faults that `dev` injects.

pub mod faults;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod limits;
mod server;

pub use server::health::HealthArgs;
pub use server::{Protocol, ServerArgs, TierArgs, variables, write_catalogs_inline};

/// The formats of all listeners.
pub const FORMATS: duramen_broker::Formats = duramen_broker::Formats {
    rules: Some(duramen_servicebus::rule_language),
    exchanges: Some(&duramen_amqp::Format),
    dialects: &[&duramen_sqs::Labels, &duramen_pubsub::Labels, &duramen_azure::Labels],
};

duramen_command::impl_run! {
    ServerArgs => server::run,
    HealthArgs => server::health::run,
}
