//! `DescribeClientQuotas` and `AlterClientQuotas`.

use std::collections::BTreeMap;

use duramen_auth::{Change, Operation, QuotaEntity, QuotaKind, Selector};
use tokio::task::coop::consume_budget;

use super::Table;
use crate::context::Context;
use crate::error::{Failure, access_failure, error_fields, invalid};
use crate::format::RequestHeader;
use crate::messages::*;

/// Types of entities. Addresses have no quotas, but tools ask for them.
const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
const ADDRESS: &str = "ip";

/// The names that a filter matches.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

const KEYS: Table<&str, QuotaKind> = Table(&[
    ("producer_byte_rate", QuotaKind::ProduceBytes),
    ("consumer_byte_rate", QuotaKind::FetchBytes),
    ("request_rate", QuotaKind::Requests),
]);

pub(super) async fn describe(
    context: &Context,
    _: &RequestHeader,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let found = find(context, &request);
    let (error_code, error_message) = error_fields(&found);
    DescribeClientQuotasResponse {
        error_code,
        error_message,
        entries: found.ok(),
        ..Default::default()
    }
}

fn find(
    context: &Context,
    request: &DescribeClientQuotasRequest,
) -> Result<Vec<DescribedQuotas>, Failure> {
    let access = context
        .broker
        .users()
        .access(&context.session, Operation::DescribeConfigs)
        .map_err(access_failure)?;
    let mut unused = vec![USER, CLIENT_ID, ADDRESS];
    for filter in &request.components {
        let at = unused.iter().position(|it| *it == filter.entity_type);
        unused.remove(at.ok_or_else(invalid_entity)?);
        if !matches!((filter.match_type, &filter.name), (EXACT, Some(_)) | (DEFAULT | ANY, _)) {
            return Err(invalid("the match type is unknown or needs a name"));
        }
    }
    let mut entities = BTreeMap::<_, Vec<_>>::new();
    for ((kind, entity), rate) in access.quotas() {
        let value = QuotaValue { key: KEYS.encode(*kind).to_owned(), value: encode_rate(*rate) };
        entities.entry(entity).or_default().push(value);
    }
    let all = entities
        .into_iter()
        .map(|(entity, values)| DescribedQuotas { entity: encode_entity(entity), values });
    Ok(all.filter(|it| matches(request, &it.entity)).collect())
}

fn matches(request: &DescribeClientQuotasRequest, entity: &[EntityPart]) -> bool {
    let has = |filter: &QuotaFilter| {
        let part = entity.iter().find(|part| part.entity_type == filter.entity_type);
        part.is_some_and(|part| match filter.match_type {
            EXACT => part.entity_name == filter.name,
            DEFAULT => part.entity_name.is_none(),
            _ => true,
        })
    };
    request.components.iter().all(has)
        && (!request.strict || request.components.len() == entity.len())
}

pub(super) async fn alter(
    context: &Context,
    _: &RequestHeader,
    request: AlterClientQuotasRequest,
) -> AlterClientQuotasResponse {
    let mut entries = Vec::with_capacity(request.entries.len());
    for entry in request.entries {
        consume_budget().await;
        let (error_code, error_message) =
            error_fields(&alter_entity(context, &entry, request.validate_only).await);
        entries.push(AlteredQuotas { error_code, error_message, entity: entry.entity });
    }
    AlterClientQuotasResponse { entries, ..Default::default() }
}

async fn alter_entity(
    context: &Context,
    entry: &QuotaChanges,
    validate_only: bool,
) -> Result<(), Failure> {
    let access = context
        .broker
        .users()
        .access(&context.session, Operation::AlterConfigs)
        .map_err(access_failure)?;
    let mut rates = BTreeMap::new();
    for QuotaChange { key, value, remove } in &entry.ops {
        let kind = KEYS.decode(key.as_str()).filter(|kind| !rates.contains_key(kind));
        let rule = "use producer_byte_rate, consumer_byte_rate and request_rate, each at most once";
        rates.insert(
            kind.ok_or_else(|| invalid(rule))?,
            (!remove).then(|| decode_rate(*value)).transpose()?,
        );
    }
    let is_removal = rates.values().all(Option::is_none);
    let change = Change::SetQuotas(decode_entity(&entry.entity, is_removal)?, rates);
    if validate_only {
        return access.check(&change).map_err(|error| access_failure(error.into()));
    }
    context.broker.users().change_access(&context.session, change).await.map_err(access_failure)
}

fn decode_entity(parts: &[EntityPart], is_removal: bool) -> Result<QuotaEntity, Failure> {
    let mut entity = QuotaEntity { user: Selector::All, client_id: Selector::All };
    for part in parts {
        // The native API would list this quota as the default, although it limits no other name.
        if !is_removal && part.entity_name.as_deref() == Some(duramen_auth::ANY) {
            return Err(invalid("* is not a name: use the default entity"));
        }
        let selector = part.entity_name.clone().map_or(Selector::Each, Selector::Named);
        match part.entity_type.as_str() {
            USER if entity.user == Selector::All => entity.user = selector,
            CLIENT_ID if entity.client_id == Selector::All => entity.client_id = selector,
            _ => return Err(invalid_entity()),
        }
    }
    Ok(entity)
}

fn encode_entity(entity: &QuotaEntity) -> Vec<EntityPart> {
    let part = |(entity_type, selector): (&str, &Selector)| {
        let entity_name = match selector {
            Selector::Named(name) => Some(name.clone()),
            Selector::Each => None,
            Selector::All => return None,
        };
        Some(EntityPart { entity_type: entity_type.to_owned(), entity_name })
    };
    [(USER, &entity.user), (CLIENT_ID, &entity.client_id)].into_iter().filter_map(part).collect()
}

fn invalid_entity() -> Failure {
    invalid("use the entity types user and client-id, each at most once")
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the result is checked"
)]
fn decode_rate(bits: FloatBits) -> Result<u64, Failure> {
    let rate = f64::from_bits(bits.cast_unsigned()) as u64;
    if rate > 0 && encode_rate(rate) == bits {
        Ok(rate)
    } else {
        Err(invalid("a rate must be a positive integer"))
    }
}

#[expect(clippy::cast_precision_loss, reason = "rates below 9 PB per second are exact")]
const fn encode_rate(rate: u64) -> FloatBits {
    (rate as f64).to_bits().cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_a_positive_integer() {
        let decode = |rate: f64| decode_rate(rate.to_bits().cast_signed()).ok();
        assert_eq!(decode(1e6), Some(1_000_000));
        assert_eq!([0.0, -1.0, 1.5, 1e30, f64::INFINITY, f64::NAN].map(decode), [None; 6]);
    }

    #[test]
    fn filters_distinguish_names_defaults_and_missing_parts() {
        use Selector::{All, Each, Named};
        let entities =
            [(Named("ada".into()), All), (Each, All), (Named("ada".into()), Each), (All, Each)];
        let entities =
            entities.map(|(user, client_id)| encode_entity(&QuotaEntity { user, client_id }));
        let found = |match_type, strict| -> Vec<_> {
            let components = vec![QuotaFilter {
                entity_type: USER.into(),
                match_type,
                name: Some("ada".into()),
            }];
            let request = DescribeClientQuotasRequest { components, strict };
            (0..entities.len()).filter(|at| matches(&request, &entities[*at])).collect()
        };
        assert_eq!([found(EXACT, true), found(DEFAULT, false)], [[0], [1]]);
        assert_eq!([found(EXACT, false), found(ANY, true)], [[0, 2], [0, 1]]);
    }

    #[test]
    fn quota_for_the_name_star_can_only_be_removed() {
        let parts = [EntityPart { entity_type: USER.into(), entity_name: Some("*".into()) }];
        assert!(decode_entity(&parts, false).is_err());
        assert!(decode_entity(&parts, true).is_ok());
    }
}
