//! Consumers that request everything and read nothing.

use duramen_proto::v1;
use http::Response;
use hyper::body::Incoming;
use prost::Message as _;

use super::raw::{RawClient, framed};
use crate::processes::Outcome;

/// The default HTTP/2 window: the number of bytes received before the application must read.
const WINDOW: u32 = 65_535;

/// A paused consumer with a stream for each partition. Dropping it closes the connection.
pub struct PausedConsumer {
    client: RawClient,
    _responses: Vec<Response<Incoming>>,
}

impl PausedConsumer {
    /// Opens streams from the first record on, with unlimited credit.
    ///
    /// # Errors
    /// The node rejects the connection or a stream.
    pub async fn open(address: &str, topic: &str, partitions: u32) -> Outcome<Self> {
        let mut client = RawClient::connect(address, WINDOW).await?;
        let mut responses = Vec::new();
        for partition in 0..partitions {
            let position = v1::fetch_position::Position::First(true);
            let start = v1::FetchRequest {
                topic: topic.to_owned(),
                partition,
                position: Some(v1::FetchPosition { position: Some(position) }),
                ..v1::FetchRequest::default()
            };
            let request = v1::FetchStreamRequest { start: Some(start), credit_bytes: u64::MAX };
            let path = "/duramen.v1.LogService/FetchStream";
            responses.push(client.call(path, vec![framed(&request.encode_to_vec())], true).await?);
        }
        Ok(Self { client, _responses: responses })
    }

    /// Returns whether the node has closed the connection.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }
}
