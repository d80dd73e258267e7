//! Google's generated types.

pub(crate) use googleapis_tonic_google_pubsub_v1::google::pubsub::v1::*;
