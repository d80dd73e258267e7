//! Stores each line `CUSTOMER ORDER` of stdin in the topic `orders`, and prints its result.
//!
//! `DURAMEN_SERVERS` contains the servers, separated by commas.
#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;

use duramen_client::{Client, ClientOptions, ErrorKind, NewTopic, ProducerOptions, ProducerRecord};
use tokio::task::JoinSet;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into());
    let client = Client::connect(ClientOptions::new(servers.split(','))).await?;
    client.admin().ensure_topic(NewTopic::new("orders").partitions(6)).await?;
    let producer = client.producer("orders", ProducerOptions::default()).await?;

    let mut results = JoinSet::new();
    for line in std::io::stdin().lines() {
        let line = line?;
        let (customer, order) = line.split_once(' ').ok_or("expected CUSTOMER ORDER")?;
        let record = ProducerRecord::new(order.to_owned()).key(customer.to_owned());
        // This waits only while the producer's buffer is full.
        let delivery = producer.send(record).await?;
        results.spawn(async move {
            match delivery.await {
                Ok(at) => println!("stored {line} at {}/{}", at.partition, at.offset),
                Err(error) if error.kind() == ErrorKind::UnknownOutcome => {
                    println!("unknown {line}: {error}");
                }
                Err(error) => println!("failed {line}: {error}"),
            }
        });
        while results.try_join_next().is_some() {}
    }
    results.join_all().await;
    Ok(producer.close().await?)
}
