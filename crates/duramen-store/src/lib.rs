//! Object stores in S3-compatible storage or in a directory, for tiers and backups.

mod bucket;
mod dir;
mod limits;
mod location;
mod request;
pub mod s3;

use std::sync::Arc;

use duramen_env::Tasks;
use duramen_env::store::{Store, StoreError};
use object_store::aws::AmazonS3Builder;

pub use dir::create_parents;
pub use location::Location;

/// Opens a store without a request, so that a node can start during an outage.
///
/// # Errors
/// Fails if the prefix or an `AWS_*` variable is invalid.
pub fn open(location: &Location, tasks: &Tasks) -> Result<Arc<dyn Store>, StoreError> {
    match location {
        Location::S3 { bucket, prefix } => {
            Ok(Arc::new(bucket::Bucket::open(AmazonS3Builder::from_env(), bucket, prefix)?))
        }
        Location::Dir(root) => Ok(Arc::new(dir::Dir::new(root.clone(), tasks.clone()))),
    }
}
