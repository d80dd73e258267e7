//! A node's current certificates, and the open connections that depend on them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use duramen_env::Env;
use duramen_env::panics::poisoned;
use rustls::pki_types::CertificateDer;

use super::filters::Revocable;
use super::trust::{self, Files, Part, Trust};
use crate::flag::Flag;
use crate::remote::Certificate;
use crate::tls_error::TlsError;

/// The addresses that a node advertises, as `host:port`.
#[derive(Debug, Default)]
pub struct Advertised {
    /// The address for other nodes. A renewed certificate that loses its host is refused.
    pub peer: String,
    /// The addresses for clients. Losing one of their hosts only causes a warning.
    pub clients: Vec<String>,
}

pub(super) struct Store {
    pub(super) env: Env,
    pub(super) dir: PathBuf,
    node: u64,
    state: Mutex<State>,
}

struct State {
    trust: Arc<Trust>,
    last_read: Files,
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
        let mut last_read = Files::default();
        for part in Part::ALL {
            last_read.read(part, &*env.disk, dir, node)?;
        }
        let trust = Arc::new(Trust::new(last_read.clone(), node)?);
        trust.own_check.clone()?;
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
    /// because half of a list of CAs is also valid. A faulty part keeps its previous contents, and
    /// never delays another part, such as a revocation. Returns the first fault.
    pub(super) fn reload(&self, advertised: &Advertised) -> Result<(), TlsError> {
        let before = self.trust();
        let mut files = before.files.clone();
        let mut result = Ok(());
        for part in Part::ALL {
            result = result.and(files.read(part, &*self.env.disk, &self.dir, self.node));
        }
        let previous = std::mem::replace(&mut self.state().last_read, files.clone());
        if files != previous {
            return result;
        }
        let mut trust = Arc::clone(&before);
        for part in Part::ALL {
            match self.renew(&trust, part, &files, &advertised.peer) {
                Ok(renewed) => trust = renewed,
                Err(error) => result = result.and(Err(error)),
            }
        }
        if !Arc::ptr_eq(&trust, &before) {
            self.state().trust = Arc::clone(&trust);
            let (event, dir) = ("certificates", self.dir.display());
            tracing::info!(target: "audit", event, %dir, "reloaded the certificates");
            for address in advertised.clients.iter().filter(|it| loses_host(&before, &trust, it)) {
                tracing::warn!(
                    "the new certificate lacks the host of {address}, so clients that check it \
                     cannot connect"
                );
            }
        }
        result.and(trust.own_check.clone())
    }

    /// Returns `current` with one part of `files`.
    fn renew(
        &self,
        current: &Arc<Trust>,
        part: Part,
        files: &Files,
        peer: &str,
    ) -> Result<Arc<Trust>, TlsError> {
        let files = current.files.with(part, files);
        if files == current.files {
            return Ok(Arc::clone(current));
        }
        let renewed = Trust::new(files, self.node)?;
        if part == Part::Identity {
            renewed.own_check.clone()?;
        }
        if loses_host(current, &renewed, peer) {
            return Err(TlsError::Invalid(format!(
                "the new certificate lacks the host of {peer}, so other nodes could not connect"
            )));
        }
        Ok(Arc::new(renewed))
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

fn loses_host(before: &Trust, after: &Trust, address: &str) -> bool {
    before.is_valid_for(address) && !after.is_valid_for(address)
}
