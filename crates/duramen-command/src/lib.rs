//! What all commands of the `duramen` program share: errors, output, logins and signals.

pub mod advice;
pub mod certificates;
pub mod codec;
pub mod confirm;
pub mod connect;
pub mod context;
pub mod direct;
pub mod error;
#[cfg(feature = "fuzz")]
pub mod fuzz;
pub mod global_args;
pub mod held_back;
pub mod http_client;
pub mod limits;
pub mod logging;
pub mod login;
pub mod output;
pub mod partitions;
pub mod private_file;
pub mod profiles;
pub mod registry;
pub mod render;
pub mod run;
pub mod secret_file;
pub mod signals;
pub mod table;
