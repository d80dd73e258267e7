//! A node's current certificates, and the open connections that depend on them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use duramen_env::Env;
use duramen_env::panics::poisoned;
use rustls::pki_types::CertificateDer;

use super::filters::Revocable;
use super::trust::{self, Files, Trust};
use crate::flag::Flag;
use crate::remote::Certificate;
use crate::tls_error::TlsError;

pub(super) struct Store {
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    node: u64,
    state: Mutex<State>,
}

struct State {
    trust: Arc<Trust>,
    last_read: Arc<Files>,
    open: Vec<Open>,
}

/// An open connection whose other side has a certificate.
struct Open {
    revoked: Weak<Flag>,
    chain: Vec<CertificateDer<'static>>,
    certificate: Certificate,
    verified_by: Arc<Trust>,
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Store {
    pub(super) fn open(env: &Env, dir: &Path, node: u64) -> Result<Self, TlsError> {
        let last_read = Arc::new(Files::read(&*env.disk, dir, node)?);
        let trust = Arc::new(Trust::new(Arc::clone(&last_read), node)?);
        let state = Mutex::new(State { trust, last_read, open: Vec::new() });
        Ok(Self { env: env.clone(), dir: dir.to_owned(), node, state })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(poisoned)
    }

    pub(super) fn trust(&self) -> Arc<Trust> {
        Arc::clone(&self.state().trust)
    }

    /// Registers a connection after its handshake. The returned filter ends the connection when the
    /// chain is no longer trusted.
    pub(super) fn register(
        &self,
        verified_by: Arc<Trust>,
        chain: Option<&[CertificateDer<'static>]>,
    ) -> Result<(Revocable, Option<Certificate>), TlsError> {
        let filter = Revocable::default();
        let Some(chain) = chain.map(<[_]>::to_vec) else { return Ok((filter, None)) };
        let certificate = verified_by.identify(&chain)?;
        let revoked = Arc::downgrade(&filter.0);
        let open = Open { revoked, chain, certificate: certificate.clone(), verified_by };
        self.state().open.push(open);
        Ok((filter, Some(certificate)))
    }

    /// Reads the files. Changed files are used when two calls in a row have read the same contents,
    /// because half of a list of CAs is also valid. They must not lose a host of `addresses`.
    pub(super) fn reload(&self, addresses: &[String]) -> Result<(), TlsError> {
        let files = Arc::new(Files::read(&*self.env.disk, &self.dir, self.node)?);
        let previous = std::mem::replace(&mut self.state().last_read, Arc::clone(&files));
        let current = self.trust();
        if files == previous && files != current.files {
            let trust = Arc::new(Trust::new(files, self.node)?);
            for address in addresses {
                if current.is_valid_for(address) && !trust.is_valid_for(address) {
                    return Err(TlsError::Invalid(format!(
                        "the new certificate lacks the host of {address}, which the node advertises"
                    )));
                }
            }
            self.state().trust = trust;
            let (event, dir) = ("certificates", self.dir.display());
            tracing::info!(target: "audit", event, %dir, "reloaded the certificates");
        }
        Ok(())
    }

    /// Ends the connections whose certificates have expired, were revoked, or have lost their CA.
    pub(super) fn close_untrusted(&self) {
        let (trust, now) = (self.trust(), self.env.clock.now().as_millis());
        let mut all = std::mem::take(&mut self.state().open);
        let mut closed = 0_u64;
        all.retain_mut(|open| {
            let Some(revoked) = open.revoked.upgrade() else { return false };
            let is_node = open.certificate.node.is_some();
            let verifier = if is_node { &trust.node_verifier } else { &trust.client_verifier };
            let is_trusted = now <= open.certificate.expires_at_ms
                && (Arc::ptr_eq(&open.verified_by, &trust)
                    || trust::verify(&**verifier, &open.chain).is_ok());
            open.verified_by = Arc::clone(&trust);
            if !is_trusted {
                revoked.set();
                closed += 1;
            }
            is_trusted
        });
        self.state().open.append(&mut all);
        if closed > 0 {
            let event = "certificates";
            tracing::warn!(target: "audit", event, closed, "closed untrusted connections");
        }
    }
}
