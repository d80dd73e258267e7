//! Writes exactly one invoice for each order, even if processes or nodes crash: `invoices ORDERS
//! INVOICES`. Start as many processes as you like, and end them with Ctrl-C.
//!
//! `DURAMEN_SERVERS` contains the servers, separated by commas.

use std::error::Error;

use duramen_client::{
    Client, ClientOptions, ConsumerRecord, GroupOptions, GroupSubscription, ProducerRecord,
};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let servers = std::env::var("DURAMEN_SERVERS").unwrap_or_else(|_| "127.0.0.1:7650".into());
    let mut arguments = std::env::args().skip(1);
    let (from, to) = arguments.next().zip(arguments.next()).ok_or("usage: invoices FROM TO")?;

    let client = Client::connect(ClientOptions::new(servers.split(','))).await?;
    let topics = GroupSubscription::topics([from]);
    let mut pipeline = client.pipeline("invoices", topics, GroupOptions::default()).await?;
    let work = async {
        while let Some(batch) = pipeline.next_batch(500).await.transpose()? {
            let invoices: Vec<_> = batch.records().iter().map(|it| (&to, invoice(it))).collect();
            batch.commit(invoices).await?;
        }
        Ok::<_, Box<dyn Error>>(())
    };
    // A commit may be cancelled at any time.
    tokio::select! {
        biased;
        signal = tokio::signal::ctrl_c() => signal?,
        ended = work => ended?,
    }
    Ok(pipeline.close().await?)
}

fn invoice(order: &ConsumerRecord) -> ProducerRecord {
    let text = String::from_utf8_lossy(order.value.as_deref().unwrap_or_default());
    ProducerRecord { key: order.key.clone(), ..ProducerRecord::new(format!("invoice for {text}")) }
}
