//! Suggests what to do after a failure of TLS, authentication or authorization.

use duramen_client::{ClientError, TlsError};
use duramen_report::shell::{Command, duramen};

/// An operation, the kind of a resource, and its name.
pub(crate) type Permission = (&'static str, &'static str, String);

/// Returns a hint if the error or its cause concerns security.
pub(crate) fn security_hint(error: &ClientError) -> Option<String> {
    let hint = match error {
        ClientError::UnknownOutcome { source: cause, .. }
        | ClientError::Timeout { last: cause, .. } => return security_hint(cause.as_deref()?),
        ClientError::Denied { message } => {
            return Some(format!("as an administrator: {}", missing_acl(message)?));
        }
        ClientError::Unauthenticated { .. } => {
            "--user NAME --password-file FILE, --token-file FILE, or --tls-cert FILE --tls-key FILE"
        }
        ClientError::Tls { source: TlsError::NotTls, .. } => {
            "remove the options for TLS, passwords and tokens, and their DURAMEN_* variables"
        }
        ClientError::Tls { source: TlsError::TlsRequired | TlsError::UnknownCa, .. }
        | ClientError::InvalidOption { option: "tls", .. } => {
            "--tls-ca FILE with the cluster's ca.pem, or --tls for a public CA"
        }
        _ => return None,
    };
    Some(hint.to_owned())
}

/// Returns a hint that grants the permissions to a denied user.
pub(crate) fn grant_all(error: &ClientError, needed: &[Permission]) -> Option<String> {
    let ClientError::Denied { message } = error else { return None };
    let (user, _) = split_denial(message).filter(|_| !needed.is_empty())?;
    let commands = needed.iter().map(|(operation, kind, name)| {
        Some(grant(&user, operation).option(resource_option(kind)?, name).to_string())
    });
    Some(format!("as an administrator: {}", commands.collect::<Option<Vec<_>>>()?.join(" && ")))
}

/// Splits a node's message into the user and the permission.
fn split_denial(message: &str) -> Option<(String, &str)> {
    let (user, rest) = message.strip_prefix("user ")?.split_once(" has no permission for ")?;
    Some((unquote(user)?, rest))
}

fn unquote(text: &str) -> Option<String> {
    serde_json::from_str(text).ok()
}

fn grant(user: &str, operation: &str) -> Command {
    duramen("acl add").option("--for", user).option("--allow", operation)
}

/// Returns the option of `acl add` for a kind of named resource.
fn resource_option(kind: &str) -> Option<&'static str> {
    let options = ["--topic", "--group", "--queue", "--transactional-id"];
    options.into_iter().find(|option| option.strip_prefix("--") == Some(kind))
}

/// Returns the command that grants the permission in a node's message.
fn missing_acl(message: &str) -> Option<String> {
    let (user, rest) = split_denial(message)?;
    let (operation, resource) = rest.split_once(" on ")?;
    let command = grant(&user, operation);
    if resource == "the cluster" {
        return Some(command.flags("--cluster").to_string());
    }
    let (kind, name) = resource.split_once(' ')?;
    let (option, name) = (resource_option(kind)?, unquote(name)?);
    let command = match name.strip_suffix('*') {
        // The node hides the name, or the permission on any one topic is enough.
        _ if name.is_empty() || name == "*" && operation == "write" => {
            command.option(option, "NAME")
        }
        Some("") | None => command.option(option, &name),
        Some(prefix) => command.option(option, prefix).flags("--prefixed"),
    };
    let remark =
        if operation == "describe" { "  # or read or write, which include describe" } else { "" };
    Some(format!("{command}{remark}"))
}

#[cfg(test)]
mod tests {
    use duramen_auth::Operation::{Alter, Read, Write};
    use duramen_auth::ResourceKind::{Cluster, Group, Topic};
    use duramen_broker::BrokerError;

    use super::*;

    #[test]
    fn denial_of_a_node_becomes_a_command() {
        for (operation, kind, name, expected) in [
            (Write, Topic, "orders", "write --topic orders"),
            (Write, Topic, "*", "write --topic NAME"),
            (Read, Topic, "shop.*", "read --topic shop. --prefixed"),
            (Read, Group, "it's on $x", r"read --group 'it'\''s on $x'"),
            (Read, Group, "--cluster", "read --group=--cluster"),
            (Alter, Cluster, "", "alter --cluster"),
        ] {
            let denied =
                BrokerError::Denied { who: "a b".into(), operation, kind, name: name.into() };
            let expected = format!("duramen acl add --for 'a b' --allow {expected}");
            assert_eq!(missing_acl(&denied.to_string()), Some(expected));
        }
    }
}
