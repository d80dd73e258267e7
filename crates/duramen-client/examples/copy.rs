//! Copies a time range to another topic: `copy FROM TO SINCE UNTIL`, with times in milliseconds
//! since 1970. After an interruption, run the same command again: no record is copied twice.
//!
//! `DURAMEN_SERVERS` contains the servers, separated by commas.
#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;

use duramen_client::{Client, ClientOptions, NewTopic, Timestamp};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into());
    let client = Client::connect(ClientOptions::new(servers.split(','))).await?;
    let arguments: Vec<String> = std::env::args().collect();
    let [_, from, to, since, until] = &arguments[..] else {
        return Err("usage: copy FROM TO SINCE UNTIL".into());
    };
    let range = Timestamp::from_millis(since.parse()?)..Timestamp::from_millis(until.parse()?);
    let partitions = client.admin().describe_topic(from).await?.partitions.len();
    client.admin().ensure_topic(NewTopic::new(to).partitions(partitions.try_into()?)).await?;
    let copied = client.copy(&format!("{from}.{to}.{since}.{until}"), from, to, range).await?;
    println!("copied {copied} records");
    Ok(())
}
