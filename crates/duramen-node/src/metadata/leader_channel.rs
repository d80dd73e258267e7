//! The connection on which a node forwards its proposals to the leader of the metadata group.

use std::sync::Mutex;

use duramen_env::Env;
use duramen_env::panics::lock;
use duramen_net::Channel;
use tokio::time::Instant;

use crate::limits::PROPOSE_CONNECTION_REUSE;

/// The last channel, and when it was created or last answered.
#[derive(Debug, Default)]
pub(crate) struct LeaderChannel(Mutex<Option<(Channel, Instant)>>);

impl LeaderChannel {
    pub(super) fn to(&self, env: &Env, address: &str) -> Channel {
        let mut last = lock(&self.0);
        last.take_if(|(it, at)| it.address() != address || at.elapsed() > PROPOSE_CONNECTION_REUSE);
        last.get_or_insert_with(|| (Channel::new(env, address), Instant::now())).0.clone()
    }

    /// Keeps a channel on which a response has just arrived.
    pub(super) fn keep(&self, channel: Channel) {
        *lock(&self.0) = Some((channel, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use duramen_net::{Admission, Places, Share};
    use duramen_proto::internal::ProposeMetadataRequest;
    use duramen_proto::internal::peer_service_client::PeerServiceClient;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn proposals_share_a_connection() {
        let (env, leader) = (Env::real(), LeaderChannel::default());
        let listener = env.net.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let options = duramen_net::ServerOptions {
            admission: Admission::Clients(Places::new(1), Share::All, "grpc"),
            ..Default::default()
        };
        let serving = duramen_net::serve(
            env.tasks.clone(),
            listener.into(),
            Default::default(),
            options,
            std::future::pending(),
        );
        let _server = env.tasks.critical("server", serving);
        for channel in &[leader.to(&env, &address), leader.to(&env, &address)] {
            let mut client = PeerServiceClient::new(channel.clone());
            let answer = client.propose_metadata(ProposeMetadataRequest::default()).await;
            assert_eq!(answer.unwrap_err().code(), Code::Unimplemented);
        }
        assert_eq!(leader.to(&env, "other:1").address(), "other:1");
    }
}
