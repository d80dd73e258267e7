//! Amazon SNS, for topics whose subscribers are SQS queues.
//!
//! The SNS topic `NAME` is the topic `sns.NAME`, and its attributes and subscriptions are labels. A publish
//! stores a copy in the topic of each matching queue. `docs/use/sns.md` lists the differences.

pub(crate) mod filter;
pub(crate) mod message;
mod policy;
mod publish;
pub(crate) mod query;
mod selection;
mod subscription;
mod subscriptions;
mod topic;
mod topics;
mod xml;

use bytes::Bytes;
use duramen_broker::BrokerError;
use duramen_net::http1;
use duramen_types::FeatureLevel;
use http::Response;
use serde_json::Value;

use self::query::Request;
pub(crate) use self::xml::error_response;
use crate::call::Call;
use crate::error::{Code, Failure};
use crate::limits;

/// Whether a request without a signature is in the Query protocol.
pub(crate) fn is_query(request: &http1::Request) -> bool {
    let kind = request.header("content-type").unwrap_or_default();
    request.header("x-amz-target").is_none()
        && kind.starts_with("application/x-www-form-urlencoded")
}

pub(crate) async fn answer(
    call: &Call,
    body: Bytes,
    request_id: &str,
) -> Result<Response<Bytes>, Failure> {
    call.session.requests().admit(1).await?;
    let request = if body.len() <= limits::INLINE_PARSE_BYTES {
        Request::parse(&body)?
    } else {
        call.env.tasks.compute("sns-parse", move || Request::parse(&body)).await?
    };
    // Earlier versions do not authorize the labels of subscriptions.
    let level = call.broker.metadata().read(|state| state.require(FeatureLevel::FOURTEEN))?;
    level.map_err(BrokerError::from)?;
    let action = request.action.clone();
    Ok(xml::response(&action, &execute(call, request).await?, request_id))
}

async fn execute(call: &Call, request: Request) -> Result<Value, Failure> {
    match request.action.as_str() {
        "Publish" => publish::one(call, request).await,
        "PublishBatch" => publish::batch(call, request).await,
        "CreateTopic" => topics::create(call, &request).await,
        "DeleteTopic" => topics::delete(call, &request).await,
        "ListTopics" => topics::list(call, &request),
        "GetTopicAttributes" => topics::attributes(call, &request).await,
        "SetTopicAttributes" => topics::set_attribute(call, &request).await,
        "TagResource" | "UntagResource" => topics::change_tags(call, &request).await,
        "ListTagsForResource" => topics::list_tags(call, &request).await,
        "AddPermission" => policy::add_permission(call, &request).await,
        "RemovePermission" => policy::remove_permission(call, &request).await,
        "Subscribe" => subscriptions::subscribe(call, &request).await,
        "Unsubscribe" => subscriptions::unsubscribe(call, &request).await,
        "ListSubscriptions" => subscriptions::list(call, &request),
        "ListSubscriptionsByTopic" => subscriptions::list_of_topic(call, &request).await,
        "GetSubscriptionAttributes" => subscriptions::attributes(call, &request).await,
        "SetSubscriptionAttributes" => subscriptions::set_attribute(call, &request).await,
        action => Err(Code::InvalidAction.because(format!(
            "the action {action:?} is not supported: Duramen has the topics of SNS with SQS subscriptions"
        ))),
    }
}
