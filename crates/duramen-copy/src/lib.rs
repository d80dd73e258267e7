//! The commands that copy records and inspect stored ones: backups, replays, imports and checks.

mod archive;
mod backup;
mod dump;
#[cfg(feature = "fuzz")]
pub mod fuzz;
mod import;
mod limits;
mod packer;
mod replay;
mod verify;

pub use backup::BackupArgs;
pub use backup::RestoreArgs;
pub use backup::{
    BackupError, CatalogState, MemoryArchive, RestoreOptions, SaveOptions, SavedRange, Staleness,
    update_catalogs,
};
pub use dump::DumpArgs;
pub use import::ImportCommand;
pub use replay::ReplayArgs;
pub use verify::VerifyArgs;

duramen_command::impl_run! {
    BackupArgs => backup::backup,
    RestoreArgs => backup::restore,
    DumpArgs => async |args, context| dump::run(&args, &context),
    ImportCommand => import::run,
    ReplayArgs => replay::run,
    VerifyArgs => async |args, context| verify::run(args, &context).await,
}
