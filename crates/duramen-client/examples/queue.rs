//! Creates a queue for a topic and prints its messages until Ctrl-C: `queue QUEUE TOPIC`.
//!
//! `DURAMEN_SERVERS` contains the servers, separated by commas.
#![expect(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;
use std::time::Duration;

use duramen_client::{Client, ClientOptions, ErrorCode, QueueChange, Settled, WorkOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into());
    let mut arguments = std::env::args().skip(1);
    let (name, topic) = arguments.next().zip(arguments.next()).ok_or("usage: queue QUEUE TOPIC")?;

    let client = Client::connect(ClientOptions::new(servers.split(','))).await?;
    let queue = client.queue(&name);
    match queue.create(QueueChange::default().topic(topic).set("start", "earliest")).await {
        Err(error) if error.code() != Some(ErrorCode::QueueExists) => return Err(error.into()),
        _ => {}
    }

    let worker = queue.work(WorkOptions::default().concurrency(8), |message| async move {
        let Some(value) = &message.value else { return Ok(Settled::reject("no value")) };
        // After an error, the message is retried until it becomes a dead letter.
        let text = std::str::from_utf8(value)?;
        println!("{}-{} @ {}: {text}", message.topic, message.partition, message.offset);
        Ok(Settled::done())
    })?;
    tokio::select! {
        biased;
        signal = tokio::signal::ctrl_c() => signal?,
        // `stop` returns the error that ended the worker.
        _ = worker.finished() => {}
    }
    println!("{:?}", worker.stop(Duration::from_secs(30)).await?);
    Ok(())
}
