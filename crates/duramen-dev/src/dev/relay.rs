//! Offers a listener of a node at a second port.

use duramen_env::{Connection, Env, Listener, TaskHandle};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use crate::limits;

/// Passes the connections of a listener to `target`, until the handle is dropped.
pub(super) fn start(env: &Env, listener: Box<dyn Listener>, target: String) -> TaskHandle<()> {
    let own = env.clone();
    env.tasks.request("dev-relay", async move {
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if open.len() < limits::RELAYED_MAX => match accepted {
                    Ok((client, _)) => open.push(pass(&own, client, &target)),
                    Err(_) => tokio::time::sleep(limits::RESTART_MIN).await,
                },
                Some(_) = open.next() => {}
            }
        }
    })
}

async fn pass(env: &Env, mut client: Connection, target: &str) -> std::io::Result<()> {
    let mut node = env.net.connect(target).await?;
    tokio::io::copy_bidirectional(&mut client, &mut node).await.map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn relay_passes_both_directions_and_the_end() {
        let env = Env::real();
        let node = env.net.listen("127.0.0.1:0").await.unwrap();
        let second = env.net.listen("127.0.0.1:0").await.unwrap();
        let address = second.local_addr().unwrap().to_string();
        let _relay = start(&env, second, node.local_addr().unwrap().to_string());

        let mut client = env.net.connect(&address).await.unwrap();
        client.write_u8(7).await.unwrap();
        let (mut served, _) = node.accept().await.unwrap();
        assert_eq!(served.read_u8().await.unwrap(), 7);
        served.write_all(b"answer").await.unwrap();
        drop(served);
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert_eq!(answer, "answer");
    }
}
