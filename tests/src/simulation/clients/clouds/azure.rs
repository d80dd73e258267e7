//! The protocol of Azure Storage Queue. A receipt is the path of a message with its pop receipt.

use http::{Method, Request, Response};

use super::{BATCH, Call, LEASE_SECONDS, Letter, Line, Outcome, Promises, Received, Service};

const QUEUE: &str = "azure";

pub(super) struct Azure;

async fn call(line: &Line, method: Method, path: &str, body: &str) -> Outcome<Response<String>> {
    let head = Request::builder().method(method).uri(format!("/account/{QUEUE}{path}"));
    line.request(head.header("x-ms-version", "2021-02-12"), body.to_owned()).await
}

/// Returns the content of an element. No text of this load needs escapes.
fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    let (_, rest) = xml.split_once(&format!("<{name}>")).unwrap_or_default();
    rest.split('<').next().unwrap_or_default()
}

fn received(xml: &str) -> Received {
    let id = element(xml, "MessageId");
    let receipt = format!("/messages/{id}?popreceipt={}", element(xml, "PopReceipt"));
    Received { text: element(xml, "MessageText").to_owned(), receipt }
}

impl Service for Azure {
    fn queue(&self) -> &'static str {
        QUEUE
    }

    fn promises(&self) -> Promises {
        Promises { refuses_old_receipts: true, updates_copy: true, ..Promises::default() }
    }

    fn create<'a>(&'a self, line: &'a Line) -> Call<'a> {
        Box::pin(async move { call(line, Method::PUT, "", "").await.map(drop) })
    }

    fn send<'a>(&'a self, line: &'a Line, letter: &'a Letter) -> Call<'a> {
        Box::pin(async move {
            let text = &letter.text;
            let body = format!("<QueueMessage><MessageText>{text}</MessageText></QueueMessage>");
            call(line, Method::POST, "/messages", &body).await.map(drop)
        })
    }

    fn receive<'a>(&'a self, line: &'a Line) -> Call<'a, Vec<Received>> {
        Box::pin(async move {
            let path = format!("/messages?numofmessages={BATCH}&visibilitytimeout={LEASE_SECONDS}");
            let response = call(line, Method::GET, &path, "").await?;
            Ok(response.body().split("<QueueMessage>").skip(1).map(received).collect())
        })
    }

    fn hide<'a>(&'a self, line: &'a Line, receipt: &'a str, seconds: u8) -> Call<'a, String> {
        Box::pin(async move {
            let path = format!("{receipt}&visibilitytimeout={seconds}");
            let response = call(line, Method::PUT, &path, "").await?;
            let next = response.headers().get("x-ms-popreceipt").ok_or("no pop receipt")?;
            let (message, _) = receipt.split_once('?').unwrap_or_default();
            Ok(format!("{message}?popreceipt={}", next.to_str()?))
        })
    }

    fn delete<'a>(&'a self, line: &'a Line, receipt: &'a str) -> Call<'a> {
        Box::pin(async move { call(line, Method::DELETE, receipt, "").await.map(drop) })
    }
}
