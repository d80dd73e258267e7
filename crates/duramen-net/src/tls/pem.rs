//! Parses certificates and keys in PEM format.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;

use crate::tls_error::TlsError;

#[allow(deprecated, reason = "newer rustls versions warn that ring has no post-quantum algorithms")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns all sections of one type, at least one. The parser's errors are omitted, because they
/// quote the input, which may be a key.
pub(super) fn sections<T: PemObject>(what: &str, pem: &[u8]) -> Result<Vec<T>, TlsError> {
    let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem);
    if pem.starts_with(b"\xff\xfe") || pem.starts_with(b"\xfe\xff") {
        return Err(TlsError::Invalid(format!("{what} is UTF-16: save it as UTF-8")));
    }
    let sections = T::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if sections.is_empty() {
        let reason = "is incomplete, encrypted, of another type or not in PEM format";
        return Err(TlsError::Invalid(format!("{what} {reason}")));
    }
    Ok(sections)
}

pub(super) fn roots(what: &str, pem: &[u8]) -> Result<RootCertStore, TlsError> {
    let mut roots = RootCertStore::empty();
    for certificate in sections(what, pem)? {
        roots.add(certificate).map_err(TlsError::invalid(what))?;
    }
    Ok(roots)
}

/// Parses a certificate chain and its key, and checks that they belong together.
pub(super) fn identity(what: &str, chain: &[u8], key: &[u8]) -> Result<CertifiedKey, TlsError> {
    let key_name = format!("the key of {what}");
    let key: PrivateKeyDer<'_> = sections(&key_name, key)?.swap_remove(0);
    CertifiedKey::from_der(sections(what, chain)?, key, &provider())
        .map_err(TlsError::invalid(&key_name))
}
