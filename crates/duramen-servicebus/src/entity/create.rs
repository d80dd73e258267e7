//! Creates entities. The queue that clients name comes last, so an interrupted call can be repeated.

use std::time::Duration;

use duramen_broker::{ErrorCode, OwnedQueue, QueueEdit, Session};
use duramen_metadata::{Settings, TopicRequest};
use duramen_queue::keys::{self, Beginning, DeadLetters, Skip, Span};

use super::settings::inherited_settings;
use super::{DEAD_LETTERS, NAME, SUBSCRIPTIONS, Use, topic_of};
use crate::error::{Condition, Failure};
use crate::node::Node;
use crate::rules;

/// Of a queue that was created at its first use: its first receiver decides whether it has sessions.
const UNDECIDED: &str = "label.servicebus.undecided";

/// With `/$deadletterqueue`, the name must fit that of a queue.
const PATH_BYTES: usize = 230;

/// Checks the name of a queue, a topic or a subscription by Azure's rules.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    let is_valid = |part: &str, others: &str| {
        let is_letter = |it: char| it.is_ascii_alphanumeric();
        part.starts_with(is_letter)
            && !part.ends_with('/')
            && !part.contains("//")
            && part.chars().all(|it| is_letter(it) || others.contains(it))
    };
    let (parent, subscription) = name.split_once(SUBSCRIPTIONS).unwrap_or((name, "x"));
    if name.len() <= PATH_BYTES
        && is_valid(parent, "._-/~")
        && !parent.ends_with("/subscriptions")
        && is_valid(subscription, "._-")
        && subscription.len() <= 50
    {
        return Ok(());
    }
    Err(Condition::Argument.because(format!("a name has up to {PATH_BYTES} letters, digits, '.', '_', '-' and '/', and a subscription's up to 50 without '/': '{name}'")))
}

/// Returns Azure's defaults for a queue or a subscription, without rules.
pub(crate) fn defaults(name: &str, path: &str) -> Settings {
    let mut all = Settings::from([
        keys::LEASE.with(Span::Exact(Duration::from_secs(60))),
        keys::MAX_DELIVERIES.with(10),
        keys::LEASES.with("strict"),
        keys::POISON.with(Skip),
        (keys::DEAD_RETENTION.name().to_owned(), keys::UNTIL_COPIED.to_owned()),
        (NAME.to_owned(), path.to_owned()),
    ]);
    all.extend(
        DeadLetters::copy_to(&topic_of(&format!("{name}{DEAD_LETTERS}")))
            .map(|it| keys::DEAD_LETTERS.with(it)),
    );
    all.extend(
        name.split_once(SUBSCRIPTIONS)
            .map(|(_, own)| keys::FILTER.with(crate::message::recipients::filter_of(own))),
    );
    OwnedQueue::new(name, all).settings
}

/// Creates a queue or a subscription, with its dead-letter queue. Returns `false` if it existed.
pub(crate) async fn queue(
    node: &Node,
    user: &Session,
    name: &str,
    settings: Settings,
) -> Result<bool, Failure> {
    check_name(name)?;
    let queues = node.broker.queues();
    let is_temporary = settings.contains_key(keys::IDLE_TIMEOUT.name()).then_some(true);
    let owned = |name: &str, settings| OwnedQueue {
        is_temporary,
        topics: vec![(topic_of(name), 1)],
        ..OwnedQueue::new(name, settings)
    };
    let topics = Vec::from_iter(name.contains(SUBSCRIPTIONS).then(|| (topic_of(name), 1)));
    let edit = QueueEdit { name: name.to_owned(), topics, set: settings, ..QueueEdit::default() };
    // A rejected call must leave no dead-letter queue behind.
    let mut trial = QueueEdit { dry_run: true, ..edit.clone() };
    let missing_topic = topic_of(&format!("{name}{DEAD_LETTERS}"));
    if keys::DEAD_LETTERS.topic(&trial.set) == Some(missing_topic.as_str()) {
        trial.set.remove(keys::DEAD_LETTERS.name());
    }
    if !is_new(queues.create_queue(user, trial, 0).await)? {
        return Ok(false);
    }
    let of_dead_letters = [
        (keys::LEASE.name(), keys::LEASE.text(&edit.set)),
        (keys::MAX_DELIVERIES.name(), keys::UNLIMITED),
        (keys::LEASES.name(), "strict"),
    ];
    queues
        .create_owned_queue(
            user,
            owned(
                &format!("{name}{DEAD_LETTERS}"),
                of_dead_letters.map(|(key, value)| (key.into(), value.into())).into(),
            ),
        )
        .await?;
    let is_new = if edit.topics.is_empty() {
        queues.create_owned_queue(user, owned(name, edit.set)).await?
    } else {
        is_new(queues.create_queue(user, edit, 0).await)?
    };
    node.broker.metadata().spread().await;
    Ok(is_new)
}

/// Creates a topic. Returns `false` if it existed.
pub(crate) async fn topic(
    node: &Node,
    user: &Session,
    name: &str,
    labels: Settings,
) -> Result<bool, Failure> {
    check_name(name)?;
    let usual = OwnedQueue::new(name, Settings::new())
        .topic_settings
        .into_iter()
        .filter(|(key, _)| !duramen_types::label::is_label(key));
    let request = TopicRequest {
        name: topic_of(name),
        settings: usual.chain(labels).collect(),
        ..TopicRequest::default()
    };
    is_new(node.broker.topics().create_topic(user, request, false).await)
}

fn is_new<T>(created: Result<T, duramen_broker::BrokerError>) -> Result<bool, Failure> {
    match created {
        Err(error) if matches!(error.code(), ErrorCode::QueueExists | ErrorCode::TopicExists) => {
            Ok(false)
        }
        created => Ok(created.map(|_| true)?),
    }
}

/// Creates what a client uses, unless it exists. A sender cannot say whether it means a topic, so it
/// gets a queue, whose topic can also have subscriptions.
pub(crate) async fn at_first_use(
    node: &Node,
    user: &Session,
    path: &str,
    purpose: Use,
) -> Result<(), Failure> {
    let (full, queues) = (node.name_of(path), node.broker.queues());
    let name = full.strip_suffix(DEAD_LETTERS).unwrap_or(&full);
    if queues.known_queue(user, name)?.is_none() {
        check_name(name)?;
        if name.starts_with("queues/") || name.starts_with("exchanges/") {
            let reason = "the addresses of RabbitMQ are /queues/QUEUE and /exchanges/EXCHANGE/KEY";
            return Err(Condition::NotImplemented.because(reason));
        }
        let mut settings = defaults(name, &path[..name.len()]);
        settings.insert(UNDECIDED.to_owned(), "true".to_owned());
        if let Some((parent, _)) = name.split_once(SUBSCRIPTIONS) {
            topic(node, user, parent, [(NAME.to_owned(), path[..parent.len()].to_owned())].into())
                .await?;
            settings.extend([keys::START.with(Beginning::Earliest), rules::default_label()]);
            if let Some(found) = queues.known_topic(user, &topic_of(parent))? {
                settings.extend(inherited_settings(&found.settings)?);
            }
        } else if queues
            .known_topic(user, &topic_of(name))?
            .is_some_and(|it| it.settings.contains_key(NAME))
        {
            return Err(Condition::NotAllowed
                .because(format!("'{path}' is a topic: receive from one of its subscriptions")));
        }
        queue(node, user, name, settings).await?;
    }
    if let Use::Receive { sessions } = purpose
        && queues
            .known_queue(user, &full)?
            .is_some_and(|it| duramen_types::label::is_set(&it.settings, UNDECIDED))
    {
        let set = sessions.then(|| keys::SESSIONS.with("on")).into_iter().collect();
        queues
            .alter_known_queue(
                user,
                QueueEdit {
                    name: full,
                    set,
                    unset: vec![UNDECIDED.to_owned()],
                    ..QueueEdit::default()
                },
            )
            .await?;
    }
    Ok(())
}
