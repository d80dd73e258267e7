//! `duramen acl`: grants, withdraws and explains permissions.

use std::net::IpAddr;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use duramen_client::{Acl, AclDecision, AclOperation, AclTest, ResourceKind, SecurityAdmin};
use duramen_command::confirm::ConfirmArgs;
use duramen_command::connect::ClientArgs;
use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::limits::HINT_TIMEOUT;
use duramen_command::{output, table};
use serde_json::{Value, json};

const ADD: &str = "\
Examples:
  duramen acl add --for shop --allow write --topic orders           a producer
  duramen acl add --for billing --allow read --topic orders         a consumer
  duramen acl add --for billing --allow read --group billing        and its group
  duramen acl add --for mailer --allow read --queue mails           a worker
  duramen acl add --for shop --allow create,delete --topic shop. --prefixed
  duramen acl add --for '*' --deny all --topic '*' --host 10.0.0.7

Operations: all, read, write, create, delete, alter, describe, cluster-action, describe-configs,
alter-configs, idempotent-write. Nothing is allowed by default, and a denial wins.";

const REMOVE: &str = "\
Example:
  duramen acl remove --for shop --allow write --topic orders

Use the options that added the ACL. Prints the removed ACLs, and fails if one did not exist.";

const TEST: &str = "\
Example:
  duramen acl test --for shop --operation write --topic orders

The exit code is 1 if the operation is denied. Without --host, only the ACLs for all addresses count.";

/// The commands for permissions.
#[derive(Debug, Subcommand)]
#[expect(missing_docs, reason = "the comments of flattened fields would replace the help")]
pub enum AclCommand {
    /// Allow or deny operations
    #[command(after_help = ADD)]
    Add(ChangeArgs),
    /// Remove ACLs
    #[command(after_help = REMOVE)]
    Remove {
        #[command(flatten)]
        args: ChangeArgs,
        #[command(flatten)]
        ask: ConfirmArgs,
    },
    /// List the ACLs
    #[command(after_help = "Examples:\n  duramen acl list\n  duramen acl list --for shop")]
    List {
        /// Show only the ACLs that apply to this user
        #[arg(long = "for", value_name = "USER")]
        principal: Option<String>,
        #[command(flatten)]
        client: ClientArgs,
    },
    /// Explain whether a user may perform an operation
    #[command(after_help = TEST)]
    Test {
        /// The operation, such as read or write
        #[arg(long, value_name = "OP", value_parser = parse_operation)]
        operation: AclOperation,
        #[command(flatten)]
        scope: ScopeArgs,
    },
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("effect").args(["allow", "deny"]).required(true)))]
pub struct ChangeArgs {
    /// Operations to allow
    #[arg(long, value_name = "OP,...", value_delimiter = ',', value_parser = parse_operation)]
    allow: Vec<AclOperation>,
    /// Operations to deny
    #[arg(long, value_name = "OP,...", value_delimiter = ',', value_parser = parse_operation)]
    deny: Vec<AclOperation>,
    /// Match all names that start with NAME
    #[arg(long, conflicts_with = "cluster")]
    prefixed: bool,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// The user, or * for all authenticated users
    #[arg(long = "for", value_name = "USER", value_parser = NonEmptyStringValueParser::new())]
    principal: String,
    #[command(flatten)]
    resource: ResourceArgs,
    /// The client's address; default: any
    #[arg(long, value_name = "IP")]
    host: Option<IpAddr>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct ResourceArgs {
    /// A topic, or * for all
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// A consumer group, or * for all
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// A queue, or * for all
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// A transactional id, or * for all
    #[arg(long, value_name = "NAME")]
    transactional_id: Option<String>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
}

impl ResourceArgs {
    /// A name such as `shop*` matches no topic, so a denial with it would protect nothing.
    fn reject_wildcard(&self, prefixed: bool) -> Result<(), CliError> {
        match self.topic.as_deref() {
            Some("*") if prefixed => {
                Err(CliError::Usage("no topic starts with *; leave out --prefixed".into()))
            }
            Some(name) if name != "*" && name.contains('*') => Err(CliError::Usage(format!(
                "{name:?} matches no topic; use * alone, or the start of the names with --prefixed"
            ))),
            _ => Ok(()),
        }
    }
}

impl ScopeArgs {
    fn acl(&self, operation: AclOperation) -> Acl {
        let named = [
            (ResourceKind::Topic, &self.resource.topic),
            (ResourceKind::Group, &self.resource.group),
            (ResourceKind::Queue, &self.resource.queue),
            (ResourceKind::TransactionalId, &self.resource.transactional_id),
            (ResourceKind::Cluster, &self.resource.cluster.then(String::new)),
        ];
        let given = named.into_iter().find_map(|(kind, name)| Some((kind.into(), name.clone()?)));
        let (kind, name) = given.unwrap_or_default();
        let host = self.host.map(|host| host.to_string()).unwrap_or_default();
        let (user, operation) = (self.principal.clone(), operation.into());
        Acl { user, kind, name, operation, host, prefixed: false, deny: false }
    }
}

impl ChangeArgs {
    fn acls(&self) -> Vec<Acl> {
        let (prefixed, deny) = (self.prefixed, self.allow.is_empty());
        let operations = self.allow.iter().chain(&self.deny);
        operations.map(|operation| Acl { prefixed, deny, ..self.scope.acl(*operation) }).collect()
    }
}

/// Also accepts Kafka's spelling, such as `DescribeConfigs`.
fn parse_operation(text: &str) -> Result<AclOperation, String> {
    let all = || (1..).map_while(|number| AclOperation::try_from(number).ok());
    let plain = |text: &str| text.replace(['-', '_'], "").to_lowercase();
    let found = all().find(|operation| plain(&word(operation.as_str_name())) == plain(text));
    found.ok_or_else(|| format!("use {}", table::list(all().map(|it| word(it.as_str_name())))))
}

/// Converts a name such as `ACL_OPERATION_ALTER_CONFIGS` to `alter-configs`.
fn word(name: &str) -> String {
    name.split('_').skip(2).collect::<Vec<_>>().join("-").to_lowercase()
}

/// Points out a possible typo. It is not an error, because tokens and certificates need no stored user.
async fn note_unknown_user(security: &SecurityAdmin, name: &str) {
    if name != "*"
        && let Ok(Ok(users)) = tokio::time::timeout(HINT_TIMEOUT, security.list_users()).await
        && users.iter().all(|user| user.name != name)
    {
        output::note(&format!(
            "there is no user {name:?}; unless a token or certificate has this name, see: duramen \
             user list"
        ));
    }
}

/// Runs the command.
pub(crate) async fn run(command: AclCommand, context: Context) -> Result<(), CliError> {
    let connect =
        async |client: &ClientArgs| client.connect(&context).await.map(|it| it.security());
    match command {
        AclCommand::Add(args) => {
            args.scope.resource.reject_wildcard(args.prefixed)?;
            let security = connect(&args.scope.client).await?;
            security.add_acls(args.acls()).await?;
            note_unknown_user(&security, &args.scope.principal).await;
            print(&args.acls(), &context)
        }
        AclCommand::Remove { args, ask } => {
            let action = format!("Remove these ACLs of {}", args.scope.principal);
            args.scope.client.confirm(&action, ask)?;
            let mut acls = args.acls();
            let removed = connect(&args.scope.client).await?.remove_acls(acls.clone()).await?;
            print(&removed, &context)?;
            acls.retain(|acl| removed.iter().all(|removed| removed.operation != acl.operation));
            if acls.is_empty() {
                return Ok(());
            }
            let missing = table::list(acls.iter().map(|acl| word(acl.operation().as_str_name())));
            Err(CliError::Failed(format!("no such ACL for {missing}; see: duramen acl list")))
        }
        AclCommand::List { principal, client } => {
            print(&connect(&client).await?.list_acls(principal.as_deref()).await?, &context)
        }
        AclCommand::Test { operation, scope } => {
            let Acl { user, kind, name, operation, host, .. } = scope.acl(operation);
            let test = AclTest { user, kind, name, operation, host };
            let security = connect(&scope.client).await?;
            if scope.host.is_none() {
                let acls = security.list_acls(Some(&scope.principal)).await?;
                if acls.iter().any(|acl| acl.kind == kind && acl.host.parse::<IpAddr>().is_ok()) {
                    output::note(
                        "ACLs for specific addresses were ignored; add --host IP to test them",
                    );
                }
            }
            explain(security.test_acl(test).await?, &context)
        }
    }
}

fn explain(decision: AclDecision, context: &Context) -> Result<(), CliError> {
    let AclDecision { allowed, reason, acl } = decision;
    let printed = if context.json {
        let acl = acl.as_ref().map(to_json);
        output::json(&json!({ "allowed": allowed, "reason": reason, "acl": acl }))
    } else {
        output::line(&format!("{}: {reason}", if allowed { "allowed" } else { "denied" }))
    };
    if allowed { printed } else { Err(CliError::Reported) }
}

const COLUMNS: [&str; 7] = ["USER", "PERMISSION", "OPERATION", "KIND", "NAME", "PATTERN", "HOST"];

fn row(acl: &Acl) -> Vec<String> {
    vec![
        acl.user.clone(),
        if acl.deny { "deny" } else { "allow" }.to_owned(),
        word(acl.operation().as_str_name()),
        word(acl.kind().as_str_name()),
        if acl.name.is_empty() { "kafka-cluster" } else { &acl.name }.to_owned(),
        if acl.prefixed { "prefixed" } else { "literal" }.to_owned(),
        if acl.host.is_empty() { "*" } else { &acl.host }.to_owned(),
    ]
}

fn to_json(acl: &Acl) -> Value {
    COLUMNS.into_iter().map(str::to_lowercase).zip(row(acl)).collect()
}

fn print(acls: &[Acl], context: &Context) -> Result<(), CliError> {
    if context.json {
        return output::json(&acls.iter().map(to_json).collect::<Value>());
    }
    table::print(&COLUMNS, acls.iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    fn rows(line: &str) -> Result<Vec<String>, clap::Error> {
        let command = ChangeArgs::augment_args(clap::Command::new("add"));
        let matches = command.try_get_matches_from(format!("add --for a {line}").split(' '))?;
        let acls = ChangeArgs::from_arg_matches(&matches)?.acls();
        Ok(acls.iter().map(|acl| row(acl).join(" ")).collect())
    }

    #[test]
    fn each_operation_becomes_an_acl() {
        assert_eq!(
            rows("--deny read,AlterConfigs --queue q --prefixed --host ::1").unwrap(),
            ["a deny read queue q prefixed ::1", "a deny alter-configs queue q prefixed ::1"]
        );
        let cluster = rows("--allow all --cluster").unwrap();
        assert_eq!(cluster, ["a allow all cluster kafka-cluster literal *"]);
    }

    #[test]
    fn acl_needs_one_effect_and_one_resource() {
        for line in [
            "--topic t",
            "--allow read",
            "--allow read --deny write --topic t",
            "--allow read --topic t --group g",
            "--allow read --cluster --prefixed",
            "--allow unspecified --topic t",
        ] {
            assert!(rows(line).is_err(), "{line}");
        }
    }

    #[test]
    fn wildcard_is_no_prefix() {
        let (topic, cluster) = (Some("*".into()), false);
        let all = ResourceArgs { topic, group: None, queue: None, transactional_id: None, cluster };
        assert_eq!(
            [false, true].map(|prefixed| all.reject_wildcard(prefixed).is_ok()),
            [true, false]
        );
    }
}
