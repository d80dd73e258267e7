//! `ApiVersions`: the supported APIs and versions.

use std::sync::atomic::Ordering;

use duramen_env::Rope;

use crate::api::Api;
use crate::context::Context;
use crate::error::code;
use crate::format::{RequestHeader, response};
use crate::messages::{
    ApiVersion, ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey, SupportedFeatureKey,
};

fn supported(error_code: i16) -> ApiVersionsResponse {
    let version = |api: &Api| ApiVersion {
        api_key: api.key(),
        min_version: api.advertised_min(),
        max_version: *api.versions().end(),
    };
    let api_keys = Api::ALL.iter().map(version).collect();
    ApiVersionsResponse { error_code, api_keys, ..Default::default() }
}

pub(super) async fn api_versions(
    context: &Context,
    _: &RequestHeader,
    request: ApiVersionsRequest,
) -> ApiVersionsResponse {
    let software = &request.client_software_name;
    if software.contains("rdkafka") || software.starts_with("confluent-kafka") {
        context.is_librdkafka.store(true, Ordering::Relaxed);
    }
    if software == "apache-kafka-java" {
        context.is_java.store(true, Ordering::Relaxed);
    }
    let mut answer = supported(code::NONE);
    // With this feature, producers get a new epoch for each transaction (KIP-890).
    let name = || "transaction.version".to_owned();
    answer.supported_features.push(SupportedFeatureKey {
        name: name(),
        min_version: 1,
        max_version: 2,
    });
    if context.broker.transactions().has_transactions() {
        answer.finalized_features_epoch = 0;
        answer.finalized_features.push(FinalizedFeatureKey {
            name: name(),
            max_version_level: 2,
            min_version_level: 2,
        });
    }
    answer
}

/// Returns the response to an unsupported version of `ApiVersions`. It has the oldest version, so
/// that the client can read it and choose another version (KIP-511).
pub(crate) fn unsupported_version(header: &RequestHeader) -> Rope {
    let header = RequestHeader { version: 0, ..header.clone() };
    response(&header, Api::ApiVersions, &supported(code::UNSUPPORTED_VERSION))
}
