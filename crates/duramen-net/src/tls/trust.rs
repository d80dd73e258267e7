//! One version of a node's certificate files, and the decisions that follow from it.

use std::cmp::Reverse;
use std::io;
use std::path::Path;
use std::sync::Arc;

use duramen_env::{Disk, OpenMode};
use duramen_types::NameKind;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ServerConfig};
use x509_parser::extensions::GeneralName;

use super::client::{self, HTTP2};
use super::pem;
use crate::limits;
use crate::remote::Certificate;
use crate::tls_error::TlsError;

/// The file with the CAs of the cluster.
pub const CA_FILE: &str = "ca.pem";
/// The optional file with revocation lists.
pub const CRL_FILE: &str = "crl.pem";
const CLIENT_CA_FILE: &str = "client-ca.pem";
const NODE_FILE: &str = "node.pem";
const KEY_FILE: &str = "node.key";

/// A node certificate has this URI, followed by the node's id.
pub(super) const NODE_URI: &str = "duramen://node/";

/// The contents of a node's certificate directory.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Files {
    ca: Vec<u8>,
    chain: Vec<u8>,
    key: Vec<u8>,
    client_ca: Option<Vec<u8>>,
    crl: Option<Vec<u8>>,
}

/// Files that are renewed together, whatever happens to the others.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Ca,
    ClientCa,
    Crl,
    /// The node's certificate and its key.
    Identity,
}

impl Part {
    /// The identity is last, because the other parts decide whether it is valid.
    pub(super) const ALL: [Self; 4] = [Self::Ca, Self::ClientCa, Self::Crl, Self::Identity];
}

impl Files {
    /// Reads the files of one part. After an error, the part is unchanged.
    pub(super) fn read(
        &mut self,
        part: Part,
        disk: &dyn Disk,
        dir: &Path,
        node: u64,
    ) -> Result<(), TlsError> {
        let read = |name: &str| {
            let file = disk.open(&dir.join(name), OpenMode::Read)?;
            match usize::try_from(file.len()?) {
                Ok(bytes @ ..=limits::TLS_FILE_BYTES_MAX) => file.read_bytes(0, bytes),
                _ => Err(io::ErrorKind::FileTooLarge.into()),
            }
        };
        let required = |name| read(name).map_err(TlsError::invalid(name));
        let optional = |name| match read(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            other => other.map(Some).map_err(TlsError::invalid(name)),
        };
        // The pods of a StatefulSet share one directory, whose files are named after their ids.
        let own = |name: &'static str| match read(&name.replace('.', &format!("-{node}."))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => required(name),
            other => other.map_err(TlsError::invalid(name)),
        };
        match part {
            Part::Ca => self.ca = required(CA_FILE)?,
            Part::ClientCa => self.client_ca = optional(CLIENT_CA_FILE)?,
            Part::Crl => self.crl = optional(CRL_FILE)?,
            Part::Identity => {
                let chain = own(NODE_FILE)?;
                self.key = own(KEY_FILE)?;
                self.chain = chain;
            }
        }
        Ok(())
    }

    /// Returns these files with one part of `other`.
    pub(super) fn with(&self, part: Part, other: &Self) -> Self {
        let mut files = self.clone();
        match part {
            Part::Ca => files.ca.clone_from(&other.ca),
            Part::ClientCa => files.client_ca.clone_from(&other.client_ca),
            Part::Crl => files.crl.clone_from(&other.crl),
            Part::Identity => {
                files.chain.clone_from(&other.chain);
                files.key.clone_from(&other.key);
            }
        }
        files
    }
}

/// The configurations for all connections of a node.
pub(super) struct Trust {
    pub(super) files: Files,
    /// Whether other nodes with these files accepted the node's certificate when they were parsed.
    pub(super) own_check: Result<(), TlsError>,
    /// When the node's own certificate expires.
    pub(super) expires_at_ms: i64,
    pub(super) outgoing: Arc<ClientConfig>,
    pub(super) peers: Arc<ServerConfig>,
    pub(super) http2_clients: Arc<ServerConfig>,
    pub(super) mixed_clients: Arc<ServerConfig>,
    pub(super) other_clients: Arc<ServerConfig>,
    /// Trusts only the CAs of the cluster.
    pub(super) node_verifier: Arc<dyn ClientCertVerifier>,
    /// Also trusts the CAs of clients.
    pub(super) client_verifier: Arc<dyn ClientCertVerifier>,
}

impl Trust {
    /// Parses the files, and checks the certificate of `node` for [`Self::own_check`].
    pub(super) fn new(files: Files, node: u64) -> Result<Self, TlsError> {
        let mut roots = pem::roots(CA_FILE, &files.ca)?;
        let cluster = Arc::new(roots.clone());
        if let Some(client_ca) = &files.client_ca {
            roots.extend(pem::roots(CLIENT_CA_FILE, client_ca)?.roots);
        }
        let crls = files.crl.as_deref().map_or(Ok(Vec::new()), revocation_lists)?;
        let verifier = |roots| {
            WebPkiClientVerifier::builder_with_provider(roots, pem::provider())
                .with_crls(crls.clone())
                .allow_unknown_revocation_status()
        };
        let node_verifier = verifier(Arc::clone(&cluster)).build();
        let node_verifier = node_verifier.map_err(TlsError::invalid(CRL_FILE))?;
        let client_verifier = verifier(Arc::new(roots)).allow_unauthenticated().build();
        let client_verifier = client_verifier.map_err(TlsError::invalid(CRL_FILE))?;
        let server_verifier = WebPkiServerVerifier::builder_with_provider(cluster, pem::provider())
            .with_crls(crls)
            .allow_unknown_revocation_status()
            .build()
            .map_err(TlsError::invalid(CRL_FILE))?;
        let identity = pem::identity(NODE_FILE, &files.chain, &files.key)?;
        let own_check = check_own(&*node_verifier, &identity.cert, node);
        let expires_at_ms = parse(&identity.cert)?.expires_at_ms;
        let identity = Arc::new(SingleCertAndKey::from(identity));
        let mut outgoing = ClientConfig::builder_with_provider(pem::provider())
            .with_safe_default_protocol_versions()
            .map_err(TlsError::invalid("TLS"))?
            .with_webpki_verifier(server_verifier)
            .with_client_cert_resolver(identity.clone());
        outgoing.alpn_protocols = vec![HTTP2.to_vec()];
        outgoing.resumption = Resumption::disabled();
        Ok(Self {
            files,
            own_check,
            expires_at_ms,
            outgoing: Arc::new(outgoing),
            peers: server_config(&identity, &node_verifier, &[HTTP2])?,
            http2_clients: server_config(&identity, &client_verifier, &[HTTP2])?,
            mixed_clients: server_config(&identity, &client_verifier, &[HTTP2, b"http/1.1"])?,
            other_clients: server_config(&identity, &client_verifier, &[])?,
            node_verifier,
            client_verifier,
        })
    }

    /// Whether the node's own certificate is valid for the host of `host:port`.
    pub(super) fn is_valid_for(&self, address: &str) -> bool {
        let Ok(name) = client::server_name(address) else { return false };
        let chain: Vec<CertificateDer<'_>> =
            pem::sections(NODE_FILE, &self.files.chain).unwrap_or_default();
        let own = chain.first().and_then(|it| ParsedCertificate::try_from(it).ok());
        own.is_some_and(|own| verify_server_name(&own, &name).is_ok())
    }

    /// Describes a chain that a handshake has verified.
    pub(super) fn identify(&self, chain: &[CertificateDer<'_>]) -> Result<Certificate, TlsError> {
        let mut certificate = parse(chain)?;
        // A CA of clients cannot issue node certificates.
        certificate.node = certificate.node.filter(|_| verify(&*self.node_verifier, chain).is_ok());
        Ok(certificate)
    }
}

pub(super) fn verify(
    verifier: &dyn ClientCertVerifier,
    chain: &[CertificateDer<'_>],
) -> Result<(), rustls::Error> {
    let (own, issuers) = chain.split_first().ok_or(rustls::Error::NoCertificatesPresented)?;
    verifier.verify_client_cert(own, issuers, UnixTime::now()).map(|_| ())
}

/// Returns the newest lists first, because a verifier uses only the first list of each CA.
fn revocation_lists(file: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let mut lists: Vec<CertificateRevocationListDer<'_>> = pem::sections(CRL_FILE, file)?;
    lists.sort_by_cached_key(|der| {
        let parsed = x509_parser::parse_x509_crl(der).ok();
        Reverse(
            parsed.map(|(_, list)| (list.crl_number().cloned(), list.last_update().timestamp())),
        )
    });
    Ok(lists)
}

fn check_own(
    verifier: &dyn ClientCertVerifier,
    chain: &[CertificateDer<'_>],
    node: u64,
) -> Result<(), TlsError> {
    verify(verifier, chain).map_err(TlsError::invalid("other nodes would reject node.pem"))?;
    let own = parse(chain)?;
    Err(TlsError::Invalid(match own.node {
        Some(id) if id == node => return Ok(()),
        Some(id) => format!("{NODE_FILE} is the certificate of node {id}, but this is node {node}"),
        None => format!("{NODE_FILE} must have the URI {NODE_URI}{node} as an alternative name"),
    }))
}

fn server_config(
    identity: &Arc<SingleCertAndKey>,
    verifier: &Arc<dyn ClientCertVerifier>,
    protocols: &[&[u8]],
) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = ServerConfig::builder_with_provider(pem::provider())
        .with_safe_default_protocol_versions()
        .map_err(TlsError::invalid("TLS"))?
        .with_client_cert_verifier(Arc::clone(verifier))
        .with_cert_resolver(identity.clone());
    config.alpn_protocols.extend(protocols.iter().map(|it| it.to_vec()));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

/// Reads the claims of a chain's first certificate without verifying them.
fn parse(chain: &[CertificateDer<'_>]) -> Result<Certificate, TlsError> {
    let what = "invalid certificate";
    let der = chain.first().map_or(&[][..], AsRef::as_ref);
    let (_, parsed) = x509_parser::parse_x509_certificate(der).map_err(TlsError::invalid(what))?;
    let common = parsed.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    let mut names: Vec<_> = common.map(|name| (NameKind::CommonName, name.to_owned())).collect();
    let alternative = parsed.subject_alternative_name().map_err(TlsError::invalid(what))?;
    let mut nodes = Vec::new();
    for name in alternative.iter().flat_map(|extension| &extension.value.general_names) {
        match *name {
            GeneralName::DNSName(name) => names.push((NameKind::Dns, name.to_owned())),
            GeneralName::RFC822Name(name) => names.push((NameKind::Email, name.to_owned())),
            GeneralName::URI(name) => {
                nodes.extend(name.strip_prefix(NODE_URI));
                names.push((NameKind::Uri, name.to_owned()));
            }
            _ => {}
        }
    }
    let node = match nodes[..] {
        [text] => text.parse().ok().filter(|id: &u64| *id > 0 && id.to_string() == text),
        _ => None,
    };
    let expires_at_ms = parsed.validity().not_after.timestamp().saturating_mul(1_000);
    Ok(Certificate { node, names, expires_at_ms })
}
