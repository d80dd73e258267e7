//! Object stores in S3-compatible storage or in a directory, for tiers, catalogs and backups.

mod bucket;
mod dir;
mod error;
mod limits;
mod location;
mod metrics;
mod request;
mod s3;
mod transport;
mod upload;

use std::sync::Arc;

use duramen_env::Tasks;
use duramen_env::store::{Store, StoreError};

pub use self::location::Location;
use self::request::Patience;

/// Opens a store for a command. Its requests outlast slow links and long throttling.
///
/// # Errors
/// Fails if an `AWS_*` variable is invalid.
pub fn open(location: &Location, tasks: &Tasks) -> Result<Arc<dyn Store>, StoreError> {
    open_with(location, tasks, Patience::Long)
}

/// Opens a store whose requests have deadlines. Makes no request, so that a node can start during
/// an outage.
///
/// # Errors
/// Fails if an `AWS_*` variable is invalid.
pub fn open_for_node(location: &Location, tasks: &Tasks) -> Result<Arc<dyn Store>, StoreError> {
    open_with(location, tasks, Patience::Brief)
}

fn open_with(
    location: &Location,
    tasks: &Tasks,
    patience: Patience,
) -> Result<Arc<dyn Store>, StoreError> {
    match location {
        Location::S3 { bucket, prefix } => {
            let settings = s3::settings(std::env::vars_os());
            Ok(Arc::new(bucket::Bucket::open(settings, bucket, prefix, patience, tasks)?))
        }
        Location::Dir(root) => Ok(Arc::new(dir::Dir::new(root.clone(), tasks.clone(), patience))),
    }
}
