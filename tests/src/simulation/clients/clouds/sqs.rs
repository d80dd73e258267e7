//! The JSON protocol of Amazon SQS, and the Query protocol of SNS.

use http::Request;
use serde_json::{Value, json};

use super::{BATCH, Call, LEASE_SECONDS, Letter, Line, Outcome, Promises, Received, Service};

pub(super) struct Sqs {
    pub(super) is_fifo: bool,
    /// Whether every second message is published to an SNS topic with the queue's name.
    pub(super) has_topic: bool,
}

impl Sqs {
    async fn call(&self, line: &Line, action: &str, mut request: Value) -> Outcome<Value> {
        request["QueueUrl"] = url(self.queue()).into();
        call(line, action, request).await
    }

    async fn call_topic(&self, line: &Line, action: &str, parameters: &str) -> Outcome {
        call_topic(line, self.queue(), action, parameters).await.map(drop)
    }

    async fn subscribe(&self, line: &Line) -> Outcome {
        let attribute =
            |name, value| format!("Attributes.entry.1.key={name}&Attributes.entry.1.value={value}");
        let topic = format!("Name={}&{}", self.queue(), attribute("FifoTopic", self.is_fifo));
        self.call_topic(line, "CreateTopic", &topic).await?;
        let raw = attribute("RawMessageDelivery", true);
        let subscription = format!("Protocol=sqs&Endpoint=arn:aws:sqs:r:0:{}&{raw}", self.queue());
        self.call_topic(line, "Subscribe", &subscription).await
    }

    async fn publish(&self, line: &Line, Letter { number, group, text }: &Letter) -> Outcome {
        let mut message = format!("Message={text}");
        if self.is_fifo {
            message += &format!("&MessageGroupId={group}&MessageDeduplicationId={number}");
        }
        self.call_topic(line, "Publish", &message).await
    }
}

pub(super) fn url(queue: &str) -> String {
    format!("/000000000000/{queue}")
}

pub(super) async fn call(line: &Line, action: &str, request: Value) -> Outcome<Value> {
    let head = Request::post("/")
        .header("content-type", "application/x-amz-json-1.0")
        .header("x-amz-target", format!("AmazonSQS.{action}"));
    Ok(serde_json::from_str(line.request(head, request.to_string()).await?.body())?)
}

/// Calls SNS, and returns the XML of its answer.
pub(super) async fn call_topic(
    line: &Line,
    topic: &str,
    action: &str,
    parameters: &str,
) -> Outcome<String> {
    let head = Request::post("/").header("content-type", "application/x-www-form-urlencoded");
    let body = format!("Action={action}&TopicArn=arn:aws:sns:r:0:{topic}&{parameters}");
    Ok(line.request(head, body).await?.into_body())
}

impl Service for Sqs {
    fn queue(&self) -> &'static str {
        if self.is_fifo { "sqs.fifo" } else { "sqs" }
    }

    fn promises(&self) -> Promises {
        Promises {
            is_ordered: self.is_fifo,
            deduplicates: self.is_fifo,
            refuses_old_receipts: self.is_fifo,
            ..Promises::default()
        }
    }

    fn create<'a>(&'a self, line: &'a Line) -> Call<'a> {
        Box::pin(async move {
            let mut attributes = json!({ "VisibilityTimeout": LEASE_SECONDS.to_string() });
            if self.is_fifo {
                attributes["FifoQueue"] = "true".into();
            }
            let request = json!({ "QueueName": self.queue(), "Attributes": attributes });
            self.call(line, "CreateQueue", request).await?;
            if self.has_topic { self.subscribe(line).await } else { Ok(()) }
        })
    }

    fn send<'a>(&'a self, line: &'a Line, letter: &'a Letter) -> Call<'a> {
        Box::pin(async move {
            if self.has_topic && letter.number % 2 == 1 {
                return self.publish(line, letter).await;
            }
            let mut request = json!({ "MessageBody": letter.text });
            if self.is_fifo {
                request["MessageGroupId"] = letter.group.as_str().into();
                request["MessageDeduplicationId"] = letter.number.to_string().into();
            }
            self.call(line, "SendMessage", request).await.map(drop)
        })
    }

    fn receive<'a>(&'a self, line: &'a Line) -> Call<'a, Vec<Received>> {
        Box::pin(async move {
            let request = json!({ "MaxNumberOfMessages": BATCH, "WaitTimeSeconds": 1 });
            let response = self.call(line, "ReceiveMessage", request).await?;
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let received = |it: &Value| Received {
                text: text(&it["Body"]),
                receipt: text(&it["ReceiptHandle"]),
            };
            Ok(response["Messages"].as_array().into_iter().flatten().map(received).collect())
        })
    }

    fn hide<'a>(&'a self, line: &'a Line, receipt: &'a str, seconds: u8) -> Call<'a, String> {
        Box::pin(async move {
            let request = json!({ "ReceiptHandle": receipt, "VisibilityTimeout": seconds });
            self.call(line, "ChangeMessageVisibility", request).await?;
            Ok(receipt.to_owned())
        })
    }

    fn delete<'a>(&'a self, line: &'a Line, receipt: &'a str) -> Call<'a> {
        Box::pin(async move {
            self.call(line, "DeleteMessage", json!({ "ReceiptHandle": receipt })).await.map(drop)
        })
    }
}
