//! `duramen dev` and `duramen bench`: commands that start a cluster on this machine.

mod bench;
mod dev;
mod limits;
mod nodes;

pub use bench::BenchCommand;
pub use dev::DevArgs;

duramen_command::impl_run! {
    BenchCommand => bench::run,
    DevArgs => dev::run,
}
