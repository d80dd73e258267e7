//! The kinds of names in a certificate.

/// Where in an X.509 certificate a name is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NameKind {
    /// A common name of the subject.
    CommonName,
    /// A host name among the subject alternative names.
    Dns,
    /// A URI among the subject alternative names.
    Uri,
    /// An email address among the subject alternative names.
    Email,
}
