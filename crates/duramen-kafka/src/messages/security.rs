//! The messages about logins, quotas and passwords. Some contain secrets and must not be logged.

use bytes::Bytes;

use crate::format::messages;

/// The bits of an `f64`. Unlike a NaN, they are equal to themselves.
pub(crate) type FloatBits = i64;

messages! {
    SaslHandshakeRequest {
        mechanism: String,
    }

    SaslHandshakeResponse {
        error_code: i16,
        mechanisms: Vec<String>,
    }

    SaslAuthenticateRequest {
        auth_bytes: Bytes,
    }

    SaslAuthenticateResponse {
        error_code: i16,
        error_message: Option<String>,
        auth_bytes: Bytes,
        session_lifetime_ms: i64 [1..],
    }

    DescribeClientQuotasRequest {
        components: Vec<QuotaFilter>,
        strict: bool,
    }

    QuotaFilter {
        entity_type: String,
        match_type: i8,
        name: Option<String>,
    }

    DescribeClientQuotasResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        entries: Option<Vec<DescribedQuotas>>,
    }

    DescribedQuotas {
        entity: Vec<EntityPart>,
        values: Vec<QuotaValue>,
    }

    EntityPart {
        entity_type: String,
        entity_name: Option<String>,
    }

    QuotaValue {
        key: String,
        value: FloatBits,
    }

    AlterClientQuotasRequest {
        entries: Vec<QuotaChanges>,
        validate_only: bool,
    }

    QuotaChanges {
        entity: Vec<EntityPart>,
        ops: Vec<QuotaChange>,
    }

    QuotaChange {
        key: String,
        value: FloatBits,
        remove: bool,
    }

    AlterClientQuotasResponse {
        throttle_time_ms: i32,
        entries: Vec<AlteredQuotas>,
    }

    AlteredQuotas {
        error_code: i16,
        error_message: Option<String>,
        entity: Vec<EntityPart>,
    }

    DescribeUserScramCredentialsRequest {
        users: Option<Vec<UserName>>,
    }

    UserName {
        name: String,
    }

    DescribeUserScramCredentialsResponse {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<String>,
        results: Vec<DescribedUser>,
    }

    DescribedUser {
        user: String,
        error_code: i16,
        error_message: Option<String>,
        credential_infos: Vec<CredentialInfo>,
    }

    CredentialInfo {
        mechanism: i8,
        iterations: i32,
    }

    AlterUserScramCredentialsRequest {
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    }

    ScramCredentialDeletion {
        name: String,
        mechanism: i8,
    }

    ScramCredentialUpsertion {
        name: String,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: Bytes,
    }

    AlterUserScramCredentialsResponse {
        throttle_time_ms: i32,
        results: Vec<AlteredUser>,
    }

    AlteredUser {
        user: String,
        error_code: i16,
        error_message: Option<String>,
    }
}
