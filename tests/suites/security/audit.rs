//! The events in the audit log.

use std::io;
use std::sync::{Mutex, Once};

use duramen_auth::{Change, Mode, QuotaEntity, QuotaKind, Selector};
use duramen_broker::Credential;
use duramen_net::Remote;
use duramen_schema::Deletion;

use crate::harness::Node;

/// The log of all nodes in this process.
static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

async fn start() -> Node {
    static LOGGING: Once = Once::new();
    LOGGING.call_once(|| {
        tracing_subscriber::fmt()
            .json()
            .with_env_filter("audit=info")
            .with_writer(|| LogWriter)
            .init();
    });
    Node::start(Mode::Enforce).await
}

/// Counts the events of a kind that contain a text.
fn count(event: &str, text: &str) -> usize {
    let log = String::from_utf8(LOG.lock().unwrap().clone()).unwrap();
    let event = format!(r#""event":"{event}""#);
    log.lines().filter(|line| line.contains(&event) && line.contains(text)).count()
}

#[tokio::test]
async fn refused_change_is_not_logged_as_changed() {
    let node = start().await;
    let create =
        |is_admin| node.broker.users().create_user(&node.admin, "contested", None, is_admin);
    let (first, second) = tokio::join!(create(false), create(true));
    assert_ne!(first.is_ok(), second.is_ok());
    assert_eq!(["requested", "changed", "unconfirmed"].map(|it| count(it, "contested")), [2, 1, 1]);
}

#[tokio::test]
async fn throttled_user_is_logged() {
    let node = start().await;
    let (key, remote) =
        (node.create_user("greedy").await, Remote::encrypted([10, 0, 0, 1].into(), None));
    let caller = node.broker.gate().login(&remote, Credential::Bearer(&key)).await.unwrap();
    let entity = QuotaEntity { user: Selector::Each, client_id: Selector::All };
    let change = Change::SetQuotas(entity, [(QuotaKind::FetchBytes, Some(10))].into());
    node.broker.users().change_access(&node.admin, change).await.unwrap();
    for (bytes, events) in [(1, 0), (100, 1), (100, 1)] {
        caller.reads().count(bytes);
        assert_eq!(count("throttled", "greedy"), events);
    }
}

#[tokio::test]
async fn acts_that_need_the_same_permission_are_logged_by_name() {
    let Node { broker, admin, .. } = &start().await;
    broker.admin().pause_balance(admin, true).await.unwrap();
    broker.admin().remove_node(admin, duramen_types::NodeId::new(37)).await.unwrap_err();
    let group = duramen_group::GroupName::new("rewound").unwrap();
    drop(broker.groups().reset_offsets(admin, &group, Vec::new(), None).await);
    for act in ["pause the balancer", "remove node 37", r#"offsets of the group \"rewound"#] {
        assert!(count("allowed", act) > 0, "{act}");
    }
}

#[tokio::test]
async fn change_of_a_subject_is_not_logged_as_a_change_of_its_topic() {
    let node = start().await;
    let change = duramen_schema::Change::Delete("audited-value".into(), None, Deletion::Soft);
    node.broker.schemas().change_schemas(&node.admin, change.clone()).await.unwrap_err();
    assert_eq!(count("allowed", r#"soft-delete subject \"audited-value"#), 1);
    let (key, remote) =
        (node.create_user("intruder").await, Remote::encrypted([10, 0, 0, 1].into(), None));
    let caller = node.broker.gate().login(&remote, Credential::Bearer(&key)).await.unwrap();
    node.broker.schemas().change_schemas(&caller, change).await.unwrap_err();
    assert_eq!((count("refused", "audited"), count("allowed", "audited")), (1, 1));
}
