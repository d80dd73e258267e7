//! The UUIDs that listeners show.

use duramen_auth::Digest;

/// Returns a UUID that depends only on a text.
#[must_use]
pub fn hashed_id(text: &str) -> String {
    let hash = Digest::of(text.as_bytes()).0;
    uuid::Builder::from_custom_bytes(std::array::from_fn(|at| hash[at])).into_uuid().to_string()
}

/// Returns a random UUID.
#[must_use]
pub fn random_id(random: &dyn duramen_env::Random) -> String {
    let mut bytes = [0; 16];
    random.fill(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid().to_string()
}
