//! A certificate authority for clusters that have none.

use std::collections::BTreeMap;
use std::ops::Range;

use duramen_types::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose,
    RevokedCertParams, SanType,
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName};
use x509_parser::certificate::X509Certificate;
use x509_parser::time::ASN1Time;

use super::pem;
use super::trust::{CA_FILE, CRL_FILE, NODE_URI};
use crate::tls_error::TlsError;

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A node of the cluster.
    Node {
        /// The node's id.
        id: u64,
        /// The host names and IP addresses at which the node is reached.
        hosts: Vec<String>,
    },
    /// A client with this common name.
    Client(String),
}

/// A new certificate and its key, in PEM format.
pub struct Issued {
    /// The certificate.
    pub certificate: String,
    /// The private key.
    pub key: String,
}

/// Issues and revokes certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

impl Authority {
    /// Creates the certificate and the key of a new CA.
    ///
    /// # Errors
    /// If the validity is out of range.
    pub fn generate(valid: Range<Timestamp>) -> Result<Issued, TlsError> {
        let key = KeyPair::generate().map_err(failed)?;
        // Revocation lists are found by the name of their CA, so each CA needs its own name.
        let id = key.public_key_raw().iter().fold(0, |id, byte| id << 8 | u64::from(*byte));
        let mut params = params(&format!("Duramen CA {id:016x}"), &[], valid)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(failed)?.pem();
        Ok(Issued { certificate, key: key.serialize_pem() })
    }

    /// Opens a CA. `certificates` may also contain other CAs.
    ///
    /// # Errors
    /// If the key is invalid or belongs to none of the certificates.
    pub fn open(certificates: &str, key: &str) -> Result<Self, TlsError> {
        let key = KeyPair::from_pem(key).map_err(TlsError::invalid("the key of the CA"))?;
        for certificate in pem::sections(CA_FILE, certificates.as_bytes())? {
            if parse(&certificate)?.public_key().subject_public_key.data == key.public_key_raw() {
                let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(failed)?;
                return Ok(Self { issuer, certificate });
            }
        }
        Err(TlsError::Invalid(format!("the key of the CA does not belong to {CA_FILE}")))
    }

    /// Issues a certificate with a new key.
    ///
    /// # Errors
    /// If a host is invalid, or the certificate would be valid for longer than the CA.
    pub fn issue(&self, subject: &Subject, valid: Range<Timestamp>) -> Result<Issued, TlsError> {
        let end = parse(&self.certificate)?.validity().not_after;
        if time(valid.end)? > end {
            return Err(TlsError::Invalid(format!("the CA is only valid until {end}")));
        }
        let mut params = match subject {
            Subject::Client(name) => params(name, &[], valid)?,
            Subject::Node { id, hosts } => {
                let mut params = params(&format!("Duramen node {id}"), hosts, valid)?;
                let uri = format!("{NODE_URI}{id}").try_into().map_err(failed)?;
                params.subject_alt_names.push(SanType::URI(uri));
                params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
                params
            }
        };
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages.push(KeyUsagePurpose::DigitalSignature);
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(failed)?.pem();
        Ok(Issued { certificate, key: key.serialize_pem() })
    }

    /// Returns a revocation list with the entries of `list` and with `certificates`.
    ///
    /// # Errors
    /// If the list or a certificate is invalid or belongs to another CA, or is the CA itself.
    pub fn revoke(
        &self,
        list: Option<&str>,
        certificates: &str,
        now: Timestamp,
    ) -> Result<String, TlsError> {
        let (own, now) = (parse(&self.certificate)?, time(now)?);
        let foreign = |what| TlsError::Invalid(format!("{what} was issued by another CA"));
        let mut revoked = BTreeMap::new();
        for der in pem::sections("the certificate", certificates.as_bytes())? {
            let certificate = parse(&der)?;
            let verified = certificate.verify_signature(Some(own.public_key()));
            verified.map_err(|_| foreign("the certificate"))?;
            if der == self.certificate {
                return Err(TlsError::Invalid(format!(
                    "a CA cannot revoke itself: remove it from {CA_FILE}"
                )));
            }
            revoked.insert(certificate.raw_serial().to_vec(), now);
        }
        let lists: Vec<CertificateRevocationListDer<'_>> =
            list.map_or(Ok(Vec::new()), |list| pem::sections(CRL_FILE, list.as_bytes()))?;
        for der in &lists {
            let (_, list) =
                x509_parser::parse_x509_crl(der).map_err(TlsError::invalid(CRL_FILE))?;
            list.verify_signature(own.public_key()).map_err(|_| foreign(CRL_FILE))?;
            for entry in list.iter_revoked_certificates() {
                revoked.insert(entry.raw_serial().to_vec(), entry.revocation_date);
            }
        }
        let entries = revoked.into_iter().map(|(serial, time)| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: time.to_datetime(),
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update: now.to_datetime(),
            next_update: own.validity().not_after.to_datetime(),
            crl_number: (entries.len() as u64).into(),
            issuing_distribution_point: None,
            revoked_certs: entries.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).and_then(|list| list.pem()).map_err(failed)
    }
}

fn params(
    name: &str,
    hosts: &[String],
    valid: Range<Timestamp>,
) -> Result<CertificateParams, TlsError> {
    for host in hosts {
        ServerName::try_from(host.strip_prefix("*.").unwrap_or(host))
            .map_err(|_| TlsError::Invalid(format!("{host:?} is not a host name or IP address")))?;
    }
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = time(valid.start)?.to_datetime();
    params.not_after = time(valid.end)?.to_datetime();
    Ok(params)
}

fn parse<'a>(der: &'a CertificateDer<'static>) -> Result<X509Certificate<'a>, TlsError> {
    let parsed = x509_parser::parse_x509_certificate(der);
    Ok(parsed.map_err(TlsError::invalid("invalid certificate"))?.1)
}

fn time(time: Timestamp) -> Result<ASN1Time, TlsError> {
    ASN1Time::from_timestamp(time.as_millis() / 1_000).map_err(TlsError::invalid("the validity"))
}

fn failed(error: rcgen::Error) -> TlsError {
    TlsError::Invalid(format!("could not create a certificate: {error}"))
}
