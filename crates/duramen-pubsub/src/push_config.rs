//! Stores the `push_config` of a subscription.

use duramen_metadata::Settings;
use duramen_types::label::PUSH_ENDPOINT;

use crate::error::{CallError, reject_used};
use crate::labels::{self, Changes};
use crate::v1;

/// The label with all fields but the endpoint.
const FORMAT: &str = "label.pubsub.push.format";

pub(crate) fn changes(mut config: v1::PushConfig) -> Result<Changes, CallError> {
    let endpoint = Some(std::mem::take(&mut config.push_endpoint)).filter(|it| !it.is_empty());
    reject_used(&[(
        "oidc_token, which only Google can sign: put a secret into the endpoint's query",
        endpoint.is_some() && config.authentication_method.is_some(),
    )])?;
    let format = Some(labels::pack(&config)).filter(|it| endpoint.is_some() && !it.is_empty());
    Ok([(PUSH_ENDPOINT, endpoint), (FORMAT, format)].into())
}

pub(crate) fn of(settings: &Settings) -> Option<v1::PushConfig> {
    Some(v1::PushConfig {
        push_endpoint: settings.get(PUSH_ENDPOINT)?.clone(),
        ..labels::unpack(settings, FORMAT).unwrap_or_default()
    })
}
