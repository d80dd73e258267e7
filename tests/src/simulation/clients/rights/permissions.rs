//! Draws and changes the permissions of the users, and knows when each could be used.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use duramen_client::{Acl, AclOperation, ResourceKind, SecurityAdmin};
use tokio::time::sleep;

use super::action::{Name, USERS, subscription};
use crate::simulation::clients::{RETRY, together};
use crate::simulation::plan::GUARDED;
use crate::simulation::rng::Rng;
use crate::simulation::world::World;

/// How long open connections may use a permission after their node has learnt of its end.
const NOTICE_WITHIN: Duration = Duration::from_secs(2);

/// What becomes of a permission to write. It changes at most once, because a delayed attempt of a
/// first change could undo a second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Always,
    Never,
    Granted,
    Removed,
    Denied,
}

/// What one user may do with one topic.
#[derive(Debug)]
pub(super) struct Rights {
    pub(super) reads: bool,
    /// Whether it may receive from all subscriptions.
    pub(super) receives: bool,
    /// Whether it may do everything with its own subscription.
    pub(super) manages: bool,
    writes: Fate,
    /// When a grant was first requested, or a revocation was in effect everywhere.
    changed_at: Cell<Option<Duration>>,
}

/// The rights by user and topic.
pub(super) struct Permissions(BTreeMap<(Name, Name), Rights>);

fn acl(user: &str, operation: AclOperation, kind: ResourceKind, name: &str) -> Acl {
    Acl {
        user: user.to_owned(),
        kind: kind.into(),
        name: name.to_owned(),
        prefixed: name.ends_with('/'),
        operation: operation.into(),
        ..Acl::default()
    }
}

impl Rights {
    /// Whether a node may have allowed a write at some time between these two.
    pub(super) fn may_write(&self, from: Duration, until: Duration) -> bool {
        match self.writes {
            Fate::Always => true,
            Fate::Never => false,
            Fate::Granted => self.changed_at.get().is_some_and(|at| at <= until),
            Fate::Removed | Fate::Denied => self.changed_at.get().is_none_or(|at| from < at),
        }
    }
}

impl Permissions {
    pub(super) fn draw(rng: &Rng) -> Self {
        use Fate::{Always, Denied, Granted, Never, Removed};
        let mut all = BTreeMap::new();
        for topic in GUARDED {
            // A topic without a writer would test nothing.
            let writer = rng.pick(&USERS);
            for user in USERS {
                let fate = rng.pick(&[Always, Never, Never, Granted, Removed, Denied]);
                let rights = Rights {
                    reads: rng.percent(90),
                    receives: rng.percent(80),
                    manages: rng.percent(90),
                    writes: if user == writer { Always } else { fate },
                    changed_at: Cell::default(),
                };
                all.insert((user, topic), rights);
            }
        }
        Self(all)
    }

    pub(super) fn of(&self, user: Name, topic: Name) -> &Rights {
        &self.0[&(user, topic)]
    }

    pub(super) fn first_acls(&self) -> Vec<Acl> {
        use AclOperation::{All, Read, Write};
        use ResourceKind::{Queue, Topic};
        let mut acls = Vec::new();
        for (&(user, topic), rights) in &self.0 {
            for (is_given, acl) in [
                (rights.may_write(Duration::ZERO, Duration::ZERO), acl(user, Write, Topic, topic)),
                (rights.reads, acl(user, Read, Topic, topic)),
                (rights.receives, acl(user, Read, Queue, &subscription(topic, ""))),
                (rights.manages, acl(user, All, Queue, &subscription(topic, user))),
            ] {
                if is_given {
                    acls.push(acl);
                }
            }
        }
        acls
    }

    /// Grants and revokes during the faults. Returns when all changes are in effect.
    pub(super) async fn change(&self, world: &World, security: &SecurityAdmin, rng: &Rng) {
        let changing =
            self.0.iter().filter(|(_, it)| !matches!(it.writes, Fate::Always | Fate::Never));
        together(changing.map(|(&(user, topic), _)| async move {
            sleep(Duration::from_secs(rng.of(0..=world.plan.faults_for.as_secs() * 3 / 4))).await;
            self.change_one(world, security, user, topic).await;
        }))
        .await;
    }

    async fn change_one(&self, world: &World, security: &SecurityAdmin, user: Name, topic: Name) {
        let rights = self.of(user, topic);
        let is_grant = rights.writes == Fate::Granted;
        let write = acl(user, AclOperation::Write, ResourceKind::Topic, topic);
        let request = async || {
            if rights.writes == Fate::Removed {
                security.remove_acls(vec![write.clone()]).await.map(drop)
            } else {
                security.add_acls(vec![Acl { deny: !is_grant, ..write.clone() }]).await
            }
        };
        if is_grant {
            rights.changed_at.set(Some(world.now()));
        }
        while request().await.is_err() {
            sleep(RETRY).await;
        }
        world.note(format_args!("Write of {user} on {topic} is {:?}", rights.writes));
        // A node that is cut off keeps the old permissions. One that starts from now on must not.
        let running = world.processes.clone();
        while !running.agree(user, topic, is_grant) {
            sleep(RETRY).await;
        }
        world.note(format_args!("the nodes know the Write of {user} on {topic}"));
        if !is_grant {
            sleep(NOTICE_WITHIN).await;
            rights.changed_at.set(Some(world.now()));
        }
    }
}
