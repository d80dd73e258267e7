//! The listeners for the queue services of the clouds, and which of them a seed draws.

use std::sync::Arc;

use duramen_broker::Broker;
use duramen_env::Env;
use duramen_pubsub::PushHosts;
use futures::future::try_join_all;

use super::load::Load;
use super::plan::Plan;
use super::rng::Rng;

/// The protocol of a listener.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cloud {
    Sqs,
    PubSub,
    Azure,
}

impl Cloud {
    /// Returns the listeners of a plan.
    pub(super) fn of(plan: &Plan) -> Vec<Self> {
        if !plan.has(Load::Clouds) {
            return Vec::new();
        }
        let rng = Rng::new(plan.seed, 1_200);
        let mut clouds = vec![Self::Sqs, Self::PubSub, Self::Azure];
        rng.shuffle(&mut clouds);
        clouds.truncate(rng.pick(&[1, 1, 2, 3]));
        clouds
    }

    pub(super) const fn port(self) -> u16 {
        match self {
            Self::Sqs => 9324,
            Self::PubSub => 8085,
            Self::Azure => 10001,
        }
    }
}

/// Runs the listeners of a node.
pub(super) async fn serve(plan: &Plan, env: &Env, broker: &Arc<Broker>) -> std::io::Result<()> {
    let listeners = Cloud::of(plan).into_iter().map(|cloud| async move {
        let listener = Arc::from(env.net.listen(&format!("0.0.0.0:{}", cloud.port())).await?);
        let broker = Arc::clone(broker);
        let never = Box::pin(std::future::pending());
        match cloud {
            Cloud::Sqs => duramen_sqs::serve(env, listener, broker, never).await,
            Cloud::PubSub => {
                duramen_pubsub::serve(env, listener, broker, PushHosts::default(), never).await;
            }
            Cloud::Azure => duramen_azure::serve(env, listener, broker, never).await,
        }
        Ok(())
    });
    try_join_all(listeners).await.map(drop)
}
