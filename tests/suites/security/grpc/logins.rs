//! Credentials, and the calls that are open when they end.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use duramen_auth::jwt::{Expected, Verifier};
use duramen_env::{Clock as _, Env};
use duramen_net::grpc::Messages;

use super::*;

const JWKS: &str = r#"{"keys": [{"kty": "OKP", "crv": "Ed25519",
    "x": "RxNDb6WnYrlFEH3vHmYytCWQ3K5oF4C3OPobBGtZ6hM"}]}"#;

/// A token for `ada`, signed with that key.
const JWT: &str = "eyJhbGciOiJFZERTQSJ9.\
    eyJpc3MiOiJpc3N1ZXIiLCJhdWQiOiJkdXJhbWVuIiwic3ViIjoiYWRhIiwiZXhwIjo0MTAyNDQ0ODAwfQ.\
    XWUZkiRQMCJ6-qSxdMMJHmpNzUCw_ghnZZX5w4AQIHo0m7GijVNjfVQepk_JBdnSNtD5MgbRdA0wrgaAjtgRBg";
const JWT_EXPIRES_MS: i64 = 4_102_444_800_000;

fn with_password(wire: &Wire, login: &str) -> Wire {
    wire.with_header("authorization", &format!("Basic {}", STANDARD.encode(login)))
}

/// Opens a stream and waits for its first response.
async fn running<U: Streamed>(
    wire: &Wire,
    path: &str,
    request: impl prost::Message + Unpin + 'static,
) -> Messages<U> {
    let mut stream = wire.open(path, vec![request]).await.unwrap();
    assert_eq!(next::<U>(&mut stream).await.unwrap().error(), None);
    stream
}

/// Opens a fetch stream and uses up its credit, so that no further read checks the caller.
async fn stalled_fetch(node: &GrpcNode, wire: &Wire) -> Messages<FetchResponse> {
    node.run("Log/Produce", produce(record(1))).await;
    running(wire, "Log/FetchStream", FetchStreamRequest { credit_bytes: 1, ..follow() }).await
}

async fn end<U: Streamed>(mut stream: Messages<U>) -> ErrorCode {
    loop {
        if let Some(error) = next(&mut stream).await.map_or_else(|it| Some(typed(&it)), U::error) {
            return error.code();
        }
    }
}

#[tokio::test]
async fn streams_and_waiting_calls_end_when_a_permission_is_withdrawn() {
    let node = GrpcNode::start(Mode::Enforce).await;
    node.allow_only(&[(Read, TOPIC), (Read, SECRET), (Read, GROUP)]).await;
    let poll =
        FetchRequest { topic: "secret".into(), min_bytes: 1, max_wait_ms: 20_000, ..fetch() };
    let (polled, ()) = tokio::join!(node.ada.code("Log/Fetch", poll), async {
        let fetch = stalled_fetch(&node, &node.ada).await;
        let member = running(&node.ada, "Group/Member", join(&["orders"], "")).await;
        node.allow_only(&[]).await;
        assert_eq!(end(fetch).await, ErrorCode::Denied);
        assert_eq!(end::<MemberResponse>(member).await, ErrorCode::Denied);
    });
    assert_eq!(polled, Code::PermissionDenied);
}

#[tokio::test]
async fn changed_password_ends_streams_and_a_stored_request_does_not_look_refused() {
    let node = GrpcNode::start(Mode::Enforce).await;
    node.allow_only(&[(All, TOPIC)]).await;
    let set = |new: &str| message!(SetPasswordRequest: name = "ada", password = new);
    node.run("Security/SetPassword", set("old password")).await;
    let old = with_password(&node.anonymous, "ada:old password");
    let request = message!(RequestRequest: topic = "orders", record = record(1));
    let (requested, ()) = tokio::join!(old.call::<()>("Queue/Request", request), async {
        // Waits until the request is stored.
        node.run("Queue/Receive", receive()).await;
        let fetch = stalled_fetch(&node, &old).await;
        let producer = running(&old, "Log/ProduceStream", produce(record(1))).await;
        let shared = shared_fetches::start(1, "orders", 1);
        let mut shared = running::<SharedFetchResponse>(&old, "Log/SharedFetch", shared).await;
        node.run("Security/SetPassword", set("new password")).await;
        assert_eq!(end(fetch).await, ErrorCode::Unauthenticated);
        assert_eq!(next(&mut shared).await.unwrap_err().code(), Code::Unauthenticated);
        assert_eq!(end::<ProduceResponse>(producer).await, ErrorCode::Unauthenticated);
    });
    assert_eq!(typed(&requested.unwrap_err()).code(), ErrorCode::UnknownOutcome);
    assert_eq!(old.code("Log/Fetch", fetch()).await, Code::Unauthenticated);
    assert_eq!(with_password(&old, "ada:new password").code("Log/Fetch", fetch()).await, Code::Ok);
}

#[tokio::test]
async fn stream_ends_when_its_token_expires() {
    let node = GrpcNode::start(Mode::Enforce).await;
    node.allow_only(&[(Read, TOPIC)]).await;
    let Node { broker, clock, .. } = &node.node;
    let [issuer, audience, name_claim] = ["issuer", "duramen", "sub"].map(str::to_owned);
    let expected = Expected { issuer, audience, name_claim };
    broker.gate().set_token_verifier(Verifier::new(JWKS.as_bytes(), expected).unwrap());
    let wire = node.anonymous.with_token(JWT);
    let fetch = stalled_fetch(&node, &wire).await;
    clock.set_skew_millis(JWT_EXPIRES_MS - clock.now().as_millis());
    assert_eq!(end(fetch).await, ErrorCode::Unauthenticated);
    assert_eq!(wire.code("Security/WhoAmI", ()).await, Code::Unauthenticated);
}

#[tokio::test]
async fn setup_token_creates_one_administrator() {
    let node = Node::without_users(Mode::Enforce).await;
    let token =
        tokio::time::timeout(WAIT, node.broker.users().setup_token()).await.unwrap().unwrap();
    let setup = connect(&node).with_token(token.expose());
    let create = |name: &str| {
        let user = CreateUserRequest {
            name: name.into(),
            password: Some("heartwood".into()),
            admin: true,
        };
        setup.code("Security/CreateUser", user)
    };
    assert_eq!(setup.code("Admin/CreateTopic", new_topic("a")).await, Code::PermissionDenied);
    let login = match tokio::join!(create("one"), create("two")) {
        (Code::Ok, Code::Unauthenticated) => "one:heartwood",
        (Code::Unauthenticated, Code::Ok) => "two:heartwood",
        codes => panic!("{codes:?}"),
    };
    assert_eq!(create("three").await, Code::Unauthenticated);
    let me: WhoAmIResponse =
        with_password(&setup, login).call("Security/WhoAmI", ()).await.unwrap();
    assert!(me.admin);
}

#[tokio::test]
async fn call_without_identity_is_refused_before_its_body_arrives() {
    let node = Node::start(Mode::Enforce).await;
    let wire = connect(&node);
    assert_eq!(code(wire.open::<()>("Log/Produce", Vec::<()>::new()).await), Code::Unauthenticated);
}

#[tokio::test]
async fn permissive_node_serves_anonymous_clients_but_protects_users_and_keys() {
    let node = GrpcNode::start(Mode::Permissive).await;
    let plain = Wire::new(Env::real().net, &node.node.grpc_address);
    assert_eq!(plain.code("Log/Fetch", fetch()).await, Code::Ok);
    assert_eq!(plain.code("Security/ListUsers", ()).await, Code::Unauthenticated);
    for wire in
        [plain.with_token(&node.node.create_user("bob").await), node.ada.with_token("wrong")]
    {
        assert_eq!(wire.code("Log/Fetch", fetch()).await, Code::Unauthenticated);
    }
}

#[tokio::test]
async fn token_is_retried_while_the_keys_are_loading() {
    let node = Node::start(Mode::Enforce).await;
    let wire = connect(&node).with_token(JWT);
    assert_eq!(wire.code("Security/WhoAmI", ()).await, Code::Unauthenticated);
    node.broker.gate().expect_token_verifier();
    assert_eq!(wire.code("Security/WhoAmI", ()).await, Code::Unavailable);
}
