//! Reads what a refused request has left of its body. In HTTP/2, an answer before the end of the body
//! resets the stream, and curl then discards that answer.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use duramen_env::panics::lock;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _, TryStreamExt as _};
use tonic::body::Body;
use tonic::service::AxumBody;

use crate::limits;

type Chunk = Result<Bytes, std::io::Error>;

/// A body that outlasts the call that reads it.
pub(crate) struct SharedBody(Arc<Mutex<BoxStream<'static, Chunk>>>);

impl SharedBody {
    pub(crate) fn new(body: Body) -> Self {
        let chunks = AxumBody::new(body).into_data_stream().map_err(std::io::Error::other);
        Self(Arc::new(Mutex::new(chunks.fuse().boxed())))
    }

    pub(crate) fn body(&self) -> Body {
        Body::new(AxumBody::from_stream(self.chunks()))
    }

    pub(crate) async fn discard_rest(&self) {
        let discarding = self.chunks().try_for_each(|_| std::future::ready(Ok(())));
        drop(tokio::time::timeout(limits::DISCARD_TIME, discarding).await);
    }

    fn chunks(&self) -> impl Stream<Item = Chunk> + Send + use<> {
        let shared = Arc::clone(&self.0);
        stream::poll_fn(move |context| lock(&shared).poll_next_unpin(context))
    }
}
