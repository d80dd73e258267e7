//! What a node remembers of logins: verified passwords, and the connections of each user.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use duramen_auth::limits::USERS_MAX;
use duramen_auth::{Digest, Secret, jwt, scram};
use duramen_env::panics::lock;
use duramen_env::{Env, Random};
use duramen_net::counted_address;
use duramen_types::Timestamp;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::compute::ComputeSlots;
use crate::limits;

type Counts = Arc<Mutex<BTreeMap<String, usize>>>;

#[derive(Debug)]
pub(crate) struct Logins {
    /// The keys that verify JWTs, and when their loading began.
    token_verifier: watch::Sender<Option<(Arc<jwt::Verifier>, Instant)>>,
    /// Signals that a token names a key that is not among them.
    pub(crate) unknown_key: Notify,
    /// Whether the node has a source of those keys.
    pub(crate) expects_tokens: AtomicBool,
    /// Keyed hashes of verified passwords, by the fingerprints of their verifiers. They make it
    /// cheap for thousands of clients to reconnect.
    verified: Mutex<BTreeMap<u64, Digest>>,
    /// The key of those hashes. It exists only in this process.
    key: Digest,
    /// One slot, so that guessed passwords and forged tokens use at most one core.
    pub(crate) hashing: ComputeSlots,
    /// Addresses take turns at the slot, so that one address cannot delay all others.
    turns: Vec<tokio::sync::Mutex<()>>,
    connections: Counts,
}

/// Counts as a connection of a user until it is dropped.
#[derive(Debug)]
pub(crate) struct UserConnection {
    user: String,
    counts: Counts,
}

impl Logins {
    pub(crate) fn new(env: &Env) -> Self {
        Self {
            token_verifier: watch::Sender::new(None),
            unknown_key: Notify::new(),
            expects_tokens: AtomicBool::new(false),
            verified: Mutex::default(),
            key: random_digest(&*env.random),
            hashing: ComputeSlots::new(env.tasks.clone(), 1),
            turns: (0..=u8::MAX).map(|_| tokio::sync::Mutex::default()).collect(),
            connections: Counts::default(),
        }
    }

    /// Returns a hash of a credential that is of no use outside this process.
    pub(crate) fn hash(&self, credential: &[u8]) -> Digest {
        self.key.sign(credential)
    }

    fn turn(&self, from: IpAddr) -> &tokio::sync::Mutex<()> {
        &self.turns[usize::from(self.hash(counted_address(from).to_string().as_bytes()).0[0])]
    }

    pub(crate) fn set_token_verifier(&self, verifier: jwt::Verifier, as_of: Instant) {
        self.token_verifier.send_replace(Some((Arc::new(verifier), as_of)));
    }

    /// Verifies a JWT. Returns `None` if there are no current keys. If the token names an unknown
    /// key, this waits without a limit until the keys were loaded again.
    pub(crate) async fn verify_token(
        &self,
        from: IpAddr,
        token: &str,
        now: Timestamp,
    ) -> Option<Result<jwt::Claims, jwt::JwtError>> {
        let asked_at = Instant::now();
        let verified = self.verify_with_loaded_keys(from, token, now).await?;
        if verified != Err(jwt::JwtError::UnknownKey)
            || !self.expects_tokens.load(Ordering::Relaxed)
        {
            return Some(verified);
        }
        self.unknown_key.notify_one();
        let mut keys = self.token_verifier.subscribe();
        drop(
            keys.wait_for(|keys| keys.as_ref().is_some_and(|(_, as_of)| *as_of >= asked_at)).await,
        );
        self.verify_with_loaded_keys(from, token, now).await
    }

    async fn verify_with_loaded_keys(
        &self,
        from: IpAddr,
        token: &str,
        now: Timestamp,
    ) -> Option<Result<jwt::Claims, jwt::JwtError>> {
        let (verifier, loaded_at) = self.token_verifier.borrow().clone()?;
        if loaded_at.elapsed() > limits::TOKEN_KEYS_LIFETIME {
            return None;
        }
        let _turn = self.turn(from).lock().await;
        let token = Secret::new(token);
        let verify = move || verifier.verify(token.expose(), now);
        Some(self.hashing.reserve().await.run("check-token", verify).await)
    }

    /// Whether a password matches a verifier.
    pub(crate) async fn matches(
        &self,
        from: IpAddr,
        verifier: scram::Verifier,
        password: &str,
    ) -> bool {
        let _turn = self.turn(from).lock().await;
        // Cached passwords also wait for the slot. Otherwise, an attacker could test guesses by
        // timing, without waiting for the hash.
        let slot = self.hashing.reserve().await;
        let (fingerprint, hash) = (verifier.fingerprint(), self.hash(password.as_bytes()));
        if lock(&self.verified).get(&fingerprint) == Some(&hash) {
            return true;
        }
        let password = Secret::new(password);
        let matches = slot.run("check-password", move || verifier.matches(password.expose())).await;
        if matches {
            let mut verified = lock(&self.verified);
            if verified.len() >= USERS_MAX {
                verified.clear();
            }
            verified.insert(fingerprint, hash);
        }
        matches
    }

    /// Counts a connection of a user. Returns `None` if the user has `most` of them; 0 is no limit.
    pub(crate) fn connect(&self, user: &str, most: usize) -> Option<UserConnection> {
        let mut counts = lock(&self.connections);
        let count = counts.entry(user.to_owned()).or_default();
        (most == 0 || *count < most).then(|| {
            *count += 1;
            UserConnection { user: user.to_owned(), counts: Arc::clone(&self.connections) }
        })
    }
}

impl Drop for UserConnection {
    fn drop(&mut self) {
        let mut counts = lock(&self.counts);
        match counts.get_mut(&self.user) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.user)),
        }
    }
}

pub(crate) fn random_digest(random: &dyn Random) -> Digest {
    let mut bytes = [0; 32];
    random.fill(&mut bytes);
    Digest(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn closed_connection_makes_room_for_another_one_of_its_user() {
        let logins = Logins::new(&Env::real());
        let mut open: Vec<_> = (0..3).filter_map(|_| logins.connect("alice", 2)).collect();
        assert_eq!(open.len(), 2);
        assert!(logins.connect("bob", 2).is_some());
        open.pop();
        assert!(logins.connect("alice", 2).is_some());
        open.clear();
        assert!(lock(&logins.connections).is_empty());
    }

    #[tokio::test]
    async fn remembered_password_matches_only_its_own_verifier() {
        let (logins, from) = (Logins::new(&Env::real()), [10, 0, 0, 1].into());
        let verifier =
            |password| scram::Verifier::from_password(scram::Mechanism::Sha256, password, &[1; 32]);
        assert!(logins.matches(from, verifier("old"), "old").await);
        assert!(!logins.matches(from, verifier("old"), "guess").await);
        assert!(!logins.matches(from, verifier("new"), "old").await);
    }

    fn load_keys(logins: &Logins, id: &str, as_of: Instant) {
        let keys = r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "ID",
            "x": "RxNDb6WnYrlFEH3vHmYytCWQ3K5oF4C3OPobBGtZ6hM"}]}"#
            .replace("ID", id);
        let [issuer, audience, name_claim] = ["a", "b", "sub"].map(str::to_owned);
        let expected = jwt::Expected { issuer, audience, name_claim };
        logins.set_token_verifier(jwt::Verifier::new(keys.as_bytes(), expected).unwrap(), as_of);
    }

    async fn is_token_checked(logins: &Logins) -> bool {
        logins
            .verify_token([10, 0, 0, 1].into(), "forged", Timestamp::from_millis(0))
            .await
            .is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn token_waits_for_the_slot() {
        let logins = Logins::new(&Env::real());
        load_keys(&logins, "a", Instant::now());
        let slot = logins.hashing.reserve().await;
        tokio::time::timeout(limits::LOGIN_WAIT, is_token_checked(&logins)).await.unwrap_err();
        drop(slot);
        assert!(is_token_checked(&logins).await);
    }

    #[tokio::test(start_paused = true)]
    async fn token_keys_expire_unless_they_are_loaded_again() {
        let logins = Logins::new(&Env::real());
        for _ in 0..2 {
            load_keys(&logins, "a", Instant::now());
            for is_current in [true, false] {
                tokio::time::advance(limits::TOKEN_KEYS_LIFETIME * 2 / 3).await;
                assert_eq!(is_token_checked(&logins).await, is_current);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn token_with_an_unknown_key_waits_for_keys_that_are_loaded_after_it() {
        // The header is {"alg":"EdDSA","kid":"b"}.
        let token = "eyJhbGciOiJFZERTQSIsImtpZCI6ImIifQ.e30.AA";
        for (published, error) in
            [("a", jwt::JwtError::UnknownKey), ("b", jwt::JwtError::Signature)]
        {
            let (logins, before) = (Logins::new(&Env::real()), Instant::now());
            logins.expects_tokens.store(true, Ordering::Relaxed);
            load_keys(&logins, "a", before);
            tokio::time::advance(limits::LOGIN_WAIT).await;
            let loading = async {
                logins.unknown_key.notified().await;
                load_keys(&logins, "a", before);
                tokio::time::sleep(limits::LOGIN_WAIT).await;
                load_keys(&logins, published, Instant::now());
            };
            let login = logins.verify_token([10, 0, 0, 1].into(), token, Timestamp::from_millis(0));
            assert_eq!(tokio::join!(login, loading).0, Some(Err(error)));
        }
    }

    #[tokio::test]
    async fn ipv6_network_has_one_turn() {
        let logins = Logins::new(&Env::real());
        let turn = |host| logins.turn([0x2001, 0xdb8, 0, 0, 0, 0, 0, host].into());
        assert!((1..10).all(|host| std::ptr::eq(turn(0), turn(host))));
    }
}
