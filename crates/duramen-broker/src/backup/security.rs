//! Exports and restores users, API keys, ACLs and quotas. The items contain secrets, so they must
//! not be logged.

use duramen_auth::{AccessError, Change};
use duramen_boxed::boxed;
use duramen_metadata::Refusal;
use duramen_node::find_fresh;

use super::Backup;
use crate::access::authorize::Operation;
use crate::access::session::Session;
use crate::error::BrokerError;
use crate::limits;

/// A part of the users, API keys, ACLs and quotas.
#[derive(Debug, Default)]
pub struct SecurityPage {
    /// The changes that rebuild them.
    pub changes: Vec<Change>,
    /// Whether there are further pages.
    pub has_more: bool,
    /// The number of keys that cannot be exported.
    pub signing_keys: usize,
}

impl Backup {
    /// Returns the page after `skip` changes. It includes everything that was committed before the
    /// call. Passwords can be guessed from their hashes, so the caller must be allowed to set them.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn export_security(
        &self,
        session: &Session,
        skip: usize,
    ) -> Result<SecurityPage, BrokerError> {
        self.users.access(session, Operation::Alter)?;
        find_fresh(self.gate.local()?, |_| None::<()>).await?;
        let access = self.users.access(session, Operation::Alter)?;
        let signing_keys = access.keys().values().filter(|key| key.is_signing).count();
        let (mut page, mut bytes) = (SecurityPage { signing_keys, ..SecurityPage::default() }, 0);
        for change in access.export().skip(skip) {
            page.has_more = bytes >= limits::SECURITY_PAGE_BYTES;
            if page.has_more {
                break;
            }
            bytes += change.encode().len();
            page.changes.push(change);
        }
        if !page.changes.is_empty() {
            self.gate
                .guard
                .audit(session, "export the users with the hashes of their passwords and keys")?;
        }
        Ok(page)
    }

    /// Applies an encoded change of [`Self::export_security`]. Returns `false` instead if that would
    /// replace a different user, key or quota.
    ///
    /// # Errors
    /// [`BrokerError`].
    #[boxed]
    pub async fn restore_security(
        &self,
        session: &Session,
        item: &[u8],
    ) -> Result<bool, BrokerError> {
        let access = self.users.access(session, Operation::Alter)?;
        let change = (item.len() <= limits::SECURITY_PAGE_BYTES)
            .then(|| Change::decode_exported(item).ok())
            .flatten()
            .ok_or_else(|| BrokerError::invalid("item", "is not an item of a backup"))?;
        if access.conflicts_with(&change) {
            return Ok(false);
        }
        match self.users.change_access(session, change).await {
            // This node did not know the user yet.
            Err(BrokerError::Refused(Refusal::Access(AccessError::UserExists))) => Ok(false),
            result => result.map(|()| true),
        }
    }
}
