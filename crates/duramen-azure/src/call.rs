//! The context of an admitted request. The modules of the operations add its methods.

use std::time::Duration;

use duramen_broker::{Broker, Session};
use duramen_env::Env;
use duramen_net::http1::Request;
use duramen_types::Timestamp;

use crate::error::Failure;
use crate::limits;
use crate::target::Query;

pub(crate) struct Call<'a> {
    pub(crate) env: &'a Env,
    pub(crate) broker: &'a Broker,
    pub(crate) session: &'a Session,
    pub(crate) request: &'a Request,
    pub(crate) query: &'a Query,
    pub(crate) body: &'a [u8],
}

impl Call<'_> {
    /// Returns the `visibilitytimeout` of a put or an update.
    pub(crate) fn visibility(&self) -> Result<Duration, Failure> {
        let seconds =
            self.query.number("visibilitytimeout", 0..=limits::VISIBILITY_MAX.as_secs())?;
        Ok(Duration::from_secs(seconds.unwrap_or(0)))
    }

    pub(crate) fn after(&self, time: Duration) -> Timestamp {
        self.broker.now().saturating_add_millis(time.as_millis().try_into().unwrap_or(i64::MAX))
    }
}
