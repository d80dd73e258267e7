//! Sends each argument as a record to a topic: `produce TOPIC LINE…`. Creates the topic if
//! necessary.
//!
//! `DURAMEN_SERVERS` contains the servers, separated by commas.
#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;

use duramen_client::{Client, ClientOptions, NewTopic, ProducerOptions, ProducerRecord};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into());
    let mut arguments = std::env::args().skip(1);
    let topic = arguments.next().ok_or("usage: produce TOPIC LINE…")?;

    let client = Client::connect(ClientOptions::new(servers.split(','))).await?;
    client.admin().ensure_topic(NewTopic::new(&topic).partitions(3)).await?;

    let producer = client.producer(&topic, ProducerOptions::default()).await?;
    let mut deliveries = Vec::new();
    for line in arguments {
        // The part before a colon is the key. Lines with the same key stay in order.
        let record = match line.split_once(':') {
            Some((key, value)) => ProducerRecord::new(value.to_owned()).key(key.to_owned()),
            None => ProducerRecord::new(line),
        };
        deliveries.push(producer.send(record).await?);
    }
    for delivery in deliveries {
        let stored = delivery.await?;
        println!("{topic}-{} @ {}", stored.partition, stored.offset);
    }
    producer.close().await?;
    Ok(())
}
