//! The REST API of Google Cloud Pub/Sub.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use serde_json::{Value, json};

use super::pubsub::{PubSub, SUBSCRIPTION, TOPIC};
use super::{BATCH, Call, Letter, Line, Outcome, Promises, Received, Service};

/// Uses a subscription that was created over gRPC.
pub(super) struct PubSubRest(pub(super) PubSub);

pub(super) async fn call(
    line: &Line,
    resource: &str,
    verb: &str,
    request: Value,
) -> Outcome<Value> {
    let head = Request::post(format!("/v1/{resource}:{verb}"));
    Ok(serde_json::from_str(line.request(head, request.to_string()).await?.body())?)
}

pub(super) fn received(message: &Value) -> Outcome<Received> {
    let data = STANDARD.decode(message["message"]["data"].as_str().ok_or("no data")?)?;
    let receipt = message["ackId"].as_str().ok_or("no ack id")?;
    Ok(Received { text: String::from_utf8(data)?, receipt: receipt.to_owned() })
}

impl Service for PubSubRest {
    fn queue(&self) -> &'static str {
        self.0.queue()
    }

    fn promises(&self) -> Promises {
        self.0.promises()
    }

    fn create<'a>(&'a self, line: &'a Line) -> Call<'a> {
        self.0.create(line)
    }

    fn send<'a>(&'a self, line: &'a Line, letter: &'a Letter) -> Call<'a> {
        Box::pin(async move {
            let message =
                json!({ "data": STANDARD.encode(&letter.text), "orderingKey": letter.group });
            call(line, TOPIC, "publish", json!({ "messages": [message] })).await.map(drop)
        })
    }

    fn receive<'a>(&'a self, line: &'a Line) -> Call<'a, Vec<Received>> {
        Box::pin(async move {
            let request = json!({ "maxMessages": BATCH, "returnImmediately": true });
            let response = call(line, SUBSCRIPTION, "pull", request).await?;
            response["receivedMessages"].as_array().into_iter().flatten().map(received).collect()
        })
    }

    fn hide<'a>(&'a self, line: &'a Line, receipt: &'a str, seconds: u8) -> Call<'a, String> {
        Box::pin(async move {
            let request = json!({ "ackIds": [receipt], "ackDeadlineSeconds": seconds });
            call(line, SUBSCRIPTION, "modifyAckDeadline", request).await?;
            Ok(receipt.to_owned())
        })
    }

    fn delete<'a>(&'a self, line: &'a Line, receipt: &'a str) -> Call<'a> {
        Box::pin(async move {
            call(line, SUBSCRIPTION, "acknowledge", json!({ "ackIds": [receipt] })).await.map(drop)
        })
    }
}
