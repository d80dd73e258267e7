//! Charges the orders that `intake` has stored, until Ctrl-C. Customers are charged in parallel,
//! and the orders of one customer in order. Start several processes to share the work.
//!
//! `DURAMEN_SERVERS` contains the servers, separated by commas.
#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;
use std::time::Duration;

use duramen_client::{
    Client, ClientOptions, GroupOptions, GroupSubscription, HandlerError, KeyedOptions, KeyedRecord,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into());
    let client = Client::connect(ClientOptions::new(servers.split(','))).await?;
    let topics = GroupSubscription::topics(["orders"]);
    // The other processes take over this long after a crash.
    let options = GroupOptions { session: Duration::from_secs(5), ..GroupOptions::default() };
    let consumer = client.group_consumer("payments", topics, options).await?;
    Ok(consumer.run_keyed(KeyedOptions::default(), tokio::signal::ctrl_c(), charge).await?)
}

/// A crash repeats the uncommitted orders, so use the order as the payment's idempotency key.
async fn charge(record: KeyedRecord) -> Result<(), HandlerError> {
    let customer = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
    let order = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
    // Stands for the call to a payment provider, whose duration varies.
    tokio::time::sleep(Duration::from_millis(record.offset.get() % 5)).await;
    println!("paid {customer} {order}");
    Ok(())
}
