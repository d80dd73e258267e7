//! Failures of TLS that a retry does not fix. They also concern clients built without TLS.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use duramen_env::Connection;
use tokio::io::{AsyncRead as _, ReadBuf};

use crate::filtered::Filter;

/// The first byte of a TLS alert. No response of HTTP/2 starts with it.
pub(crate) const ALERT: u8 = 0x15;

/// Why a client cannot connect until its own or the server's configuration changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The client has the wrong CA.
    #[error("the server's certificate was not issued by a trusted CA")]
    UnknownCa,
    /// The client used a name that is not in the server's certificate.
    #[error("the server's certificate is for another host: {0}")]
    WrongHost(String),
    /// The server's certificate is not valid now.
    #[error("the server's certificate has expired or is not valid yet")]
    Expired,
    /// The server's certificate is on the revocation list.
    #[error("the server's certificate was revoked")]
    Revoked,
    /// A node connected to a server that is not a node.
    #[error("the server's certificate is not a node certificate")]
    NotNode,
    /// The client used TLS on a plaintext port.
    #[error("the server does not use TLS on this port")]
    NotTls,
    /// The client used plaintext on a TLS port.
    #[error("the server requires TLS")]
    TlsRequired,
    /// The server rejected the client's certificate or its TLS settings.
    #[error("the server rejected the TLS handshake: {0}")]
    Rejected(String),
    /// A certificate, key or revocation list cannot be used.
    #[error("{0}")]
    Invalid(String),
}

impl TlsError {
    /// Finds a permanent failure of TLS in an error or its causes.
    #[must_use]
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        #[cfg(feature = "tls")]
        if let Some(error) = error.downcast_ref() {
            return Self::of_rustls(error);
        }
        // The source of an I/O error skips the error that it wraps.
        match error.downcast_ref().and_then(io::Error::get_ref) {
            Some(wrapped) => Self::of(wrapped),
            None => error.downcast_ref().cloned().or_else(|| Self::of(error.source()?)),
        }
    }

    #[cfg(feature = "tls")]
    fn of_rustls(error: &rustls::Error) -> Option<Self> {
        use rustls::{AlertDescription as Alert, CertificateError as Bad, Error, InvalidMessage};
        Some(match error {
            Error::InvalidCertificate(bad) => match bad {
                Bad::UnknownIssuer | Bad::BadSignature => Self::UnknownCa,
                Bad::NotValidForName | Bad::NotValidForNameContext { .. } => {
                    Self::WrongHost(bad.to_string())
                }
                Bad::ExpiredContext { .. } | Bad::NotValidYetContext { .. } => Self::Expired,
                Bad::Revoked => Self::Revoked,
                _ => Self::Invalid(format!("the server's certificate is invalid: {bad}")),
            },
            Error::InvalidMessage(InvalidMessage::InvalidContentType) => Self::NotTls,
            Error::AlertReceived(alert) => Self::Rejected(match alert {
                Alert::InternalError | Alert::BadRecordMac | Alert::CloseNotify => return None,
                Alert::UnknownCA => "it does not trust the CA of the client certificate".into(),
                Alert::CertificateExpired => "the client certificate has expired".into(),
                Alert::CertificateRevoked => "the client certificate was revoked".into(),
                Alert::CertificateRequired => "it requires a client certificate".into(),
                other => format!("{other:?}"),
            }),
            Error::PeerIncompatible(_) => Self::Rejected(error.to_string()),
            _ => return None,
        })
    }

    /// Creates an error about an input, for use with `map_err`.
    #[cfg(feature = "tls")]
    pub(crate) fn invalid<E: std::fmt::Display>(what: &str) -> impl FnOnce(E) -> Self {
        move |error| Self::Invalid(format!("{what}: {error}"))
    }
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Records whether a server's first response is a rejection. A server rejects plaintext or a client
/// certificate after the client has begun to send, and HTTP/2 does not preserve that error.
#[derive(Clone, Debug, Default)]
pub(crate) struct FirstResponse(Arc<OnceLock<Option<TlsError>>>);

impl FirstResponse {
    pub(crate) fn rejection(&self) -> Option<TlsError> {
        self.0.get()?.clone()
    }
}

impl Filter for FirstResponse {
    fn poll_read(
        &mut self,
        inner: Pin<&mut Connection>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        let read = ready!(inner.poll_read(context, buffer));
        let rejection = self.0.get_or_init(|| match &read {
            Ok(()) => (buffer.filled().get(start) == Some(&ALERT)).then_some(TlsError::TlsRequired),
            Err(error) => TlsError::of(error),
        });
        Poll::Ready(rejection.clone().map_or(read, |error| Err(error.into())))
    }
}
