//! Logs in to a node of a Kafka cluster with SASL.

use std::{fmt, io};

use bytes::Bytes;
use duramen_auth::scram::{Mechanism, ScramClient};
use duramen_env::Env;

use super::link::Link;
use crate::api::Api;
use crate::error::code;
use crate::messages::*;

/// A user of a Kafka cluster.
#[derive(Clone)]
pub struct SourceLogin {
    /// The user's name.
    pub user: String,
    /// The password.
    pub password: String,
    /// The kind of SCRAM, or `None` for `PLAIN`.
    pub scram: Option<Mechanism>,
}

impl fmt::Debug for SourceLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceLogin").field("user", &self.user).finish_non_exhaustive()
    }
}

impl SourceLogin {
    pub(super) async fn run(&self, env: &Env, link: &mut Link) -> io::Result<()> {
        let name = self.scram.map_or("PLAIN", Mechanism::name);
        let request = SaslHandshakeRequest { mechanism: name.to_owned() };
        let offer: SaslHandshakeResponse = link.call(Api::SaslHandshake, 1, &request).await?;
        if offer.error_code != code::NONE {
            return Err(denied(format!("the node offers {:?}, and not {name}", offer.mechanisms)));
        }
        let Some(mechanism) = self.scram else {
            return send(link, format!("\0{}\0{}", self.user, self.password)).await.map(drop);
        };
        let nonce = format!("{:016x}{:016x}", env.random.next_u64(), env.random.next_u64());
        let (client, first) = ScramClient::start(mechanism, &self.user, nonce);
        let (proof, expected) =
            client.prove(&self.password, &send(link, first).await?).map_err(denied)?;
        if send(link, proof).await? != expected {
            return Err(denied("the node has not proven that it knows the password"));
        }
        Ok(())
    }
}

async fn send(link: &mut Link, message: String) -> io::Result<Bytes> {
    let request = SaslAuthenticateRequest { auth_bytes: message.into() };
    let answer: SaslAuthenticateResponse = link.call(Api::SaslAuthenticate, 2, &request).await?;
    match answer.error_code {
        code::NONE => Ok(answer.auth_bytes),
        code => Err(denied(answer.error_message.unwrap_or_else(|| format!("error {code}")))),
    }
}

fn denied(reason: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("the login failed: {reason}"))
}
