//! The encoding of the state, its changes and its errors: postcard, without trailing bytes.

use crate::access::{Access, Change};
use crate::error::AccessError;
use crate::identity::Owner;

macro_rules! encoded {
    ($($name:ty),*) => {$(
        impl $name {
            /// Encodes the value.
            #[must_use]
            pub fn encode(&self) -> Vec<u8> {
                postcard::to_vec(self).expect("all lengths are known")
            }

            /// Decodes a value.
            ///
            /// # Errors
            /// [`AccessError::Malformed`].
            pub fn decode(bytes: &[u8]) -> Result<Self, AccessError> {
                match postcard::take_from_bytes(bytes) {
                    Ok((value, [])) => Ok(value),
                    _ => Err(AccessError::Malformed),
                }
            }
        }
    )*};
}

encoded!(Access, Change, AccessError, Owner);

#[cfg(test)]
mod tests {
    use duramen_types::Timestamp;

    use super::*;
    use crate::scram::{Mechanism, Verifier};
    use crate::{
        Acl, ApiKey, Digest, KeyId, Operation, Pattern, Permission, Proof, QuotaEntity, QuotaKind,
        ResourceKind, Selector, User,
    };

    #[test]
    fn access_and_its_changes_have_fixed_bytes() {
        let (name, created_at, hash) =
            (|| "u".to_owned(), Timestamp::from_millis(3), Digest([7; 32]));
        let verifiers = [(Mechanism::Sha256, Verifier::decoy(Mechanism::Sha256, b"s"))].into();
        let user = User { is_admin: false, verifiers, created_at };
        let user_bytes =
            [&[1, b'u', 0, 1, 0, 0, 0x80, 0x40, 1, b's', 32][..], &[0; 32], &[32], &[0; 32], &[6]];
        let key = ApiKey { user: name(), hash, is_signing: true, created_at };
        let key_bytes = [&[9, 1, b'u'][..], &hash.0, &[1, 6]].concat();
        let acl = Acl {
            user: name(),
            kind: ResourceKind::Queue,
            name: "q".into(),
            pattern: Pattern::Literal,
            operation: Operation::Write,
            host: Some([10, 0, 0, 2].into()),
            permission: Permission::Deny,
        };
        let acl_bytes = vec![1, 1, b'u', 3, 1, b'q', 0, 2, 1, 0, 10, 0, 0, 2, 1];
        let entity = QuotaEntity { user: Selector::Named(name()), client_id: Selector::Each };
        let rates = [(QuotaKind::Requests, Some(5))].into();
        let changes = [
            (
                Change::Prepare { cluster_secret: Digest([8; 32]), setup_token: Some(hash) },
                [&[8; 32][..], &[1], &hash.0].concat(),
            ),
            (
                Change::CreateUser { name: name(), user, setup_token: None },
                [user_bytes.concat(), vec![0]].concat(),
            ),
            (
                Change::SetVerifiers(name(), [(Mechanism::Sha512, None)].into()),
                vec![1, b'u', 1, 1, 0],
            ),
            (Change::DeleteUser("v".into()), vec![1, b'v']),
            (Change::CreateKey(KeyId(9), key), key_bytes.clone()),
            (Change::DeleteKey(KeyId(8)), vec![8]),
            (Change::AddAcls([acl].into()), acl_bytes.clone()),
            (Change::RemoveAcls([].into()), vec![0]),
            (Change::SetQuotas(entity, rates), vec![0, 1, b'u', 1, 1, 2, 1, 5]),
        ];
        let mut access = Access::default();
        for (number, (change, fields)) in (0..).zip(changes) {
            let bytes = [vec![number], fields].concat();
            assert_eq!(change.encode(), bytes, "{change:?}");
            access.apply(&Change::decode(&bytes).unwrap()).unwrap();
        }
        let single =
            [&[8; 32][..], &hash.0, &user_bytes.concat(), &key_bytes].map(|it| [&[1], it].concat());
        let bytes = [single.concat(), acl_bytes, vec![1, 2, 0, 1, b'u', 1, 5]].concat();
        assert_eq!(access.encode(), bytes);
        assert!((0..bytes.len()).all(|end| Access::decode(&bytes[..end]).is_err()));
        assert_eq!(Access::decode(&[bytes, vec![0]].concat()), Err(AccessError::Malformed));
    }

    #[test]
    fn variants_have_fixed_numbers() {
        fn check<T: serde::de::DeserializeOwned + std::fmt::Debug>(names: &str) {
            for (number, name) in (0..).zip(names.split(' ')) {
                let found = format!("{:?}", postcard::from_bytes::<T>(&[number; 33]).unwrap());
                assert_eq!(found.split('(').next(), Some(name));
            }
        }
        check::<Operation>(
            "All Read Write Create Delete Alter Describe ClusterAction DescribeConfigs \
             AlterConfigs IdempotentWrite",
        );
        check::<AccessError>(
            "UserExists UnknownUser UnknownKey LastAdministrator SetupDone InvalidUser InvalidName \
             InvalidQuota Limit Malformed",
        );
        check::<ResourceKind>("Cluster Topic Group Queue TransactionalId");
        check::<QuotaKind>("ProduceBytes FetchBytes Requests");
        check::<Selector>("Named Each All");
        check::<Proof>("None Password Key Token Certificate Node Setup Owner ExternalOwner");
    }

    #[test]
    fn owner_has_fixed_bytes() {
        let identity = crate::Identity { name: "u".to_owned(), proof: Proof::Key(KeyId(9)) };
        let owner = Owner::of(&identity, [10, 0, 0, 2].into()).unwrap();
        assert_eq!(owner.encode(), [1, b'u', 7, 0, 10, 0, 0, 2]);
        assert_eq!(Owner::decode(&owner.encode()), Ok(owner));
    }
}
