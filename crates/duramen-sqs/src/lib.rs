//! The Amazon SQS listener.

use std::sync::Arc;

/// Serves clients until `shutdown` completes.
pub async fn serve(
    _env: &duramen_env::Env,
    _listener: Arc<dyn duramen_env::Listener>,
    _broker: Arc<duramen_broker::Broker>,
    shutdown: impl Future<Output = ()> + Send,
) {
    shutdown.await;
}
