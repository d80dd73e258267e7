//! Object stores in S3-compatible storage or in a directory, for tiers and backups.

mod limits;
mod location;
pub mod s3;

pub use location::Location;
