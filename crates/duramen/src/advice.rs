//! Suggests what to do after a failure of TLS, authentication or authorization.

use duramen_client::{ClientError, TlsError};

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
        format!("duramen acl add --for {user} --allow {operation} --{kind} {}", shell_word(name))
    });
    Some(format!("as an administrator: {}", commands.collect::<Vec<_>>().join(" && ")))
}

/// Splits a node's message into the user, quoted for a shell, and the permission.
fn split_denial(message: &str) -> Option<(String, &str)> {
    let (user, rest) = message.strip_prefix("user ")?.split_once(" has no permission for ")?;
    Some((shell_word(&unquote(user)?), rest))
}

fn unquote(text: &str) -> Option<String> {
    serde_json::from_str(text).ok()
}

/// Returns the command that grants the permission in a node's message.
fn missing_acl(message: &str) -> Option<String> {
    let (user, rest) = split_denial(message)?;
    let (operation, resource) = rest.split_once(" on ")?;
    let mut resource = match resource.split_once(' ')? {
        ("the", "cluster") => "--cluster".to_owned(),
        (kind @ ("topic" | "group" | "queue" | "transactional-id"), name) => {
            let name = unquote(name)?;
            match name.strip_suffix('*') {
                // The node hides the name, or the permission on any one topic is enough.
                _ if name.is_empty() || name == "*" && operation == "write" => {
                    format!("--{kind} NAME")
                }
                Some("") | None => format!("--{kind} {}", shell_word(&name)),
                Some(prefix) => format!("--{kind} {} --prefixed", shell_word(prefix)),
            }
        }
        _ => return None,
    };
    if operation == "describe" && resource != "--cluster" {
        resource.push_str("  # or read or write, which include describe");
    }
    let operation = shell_word(operation);
    Some(format!("duramen acl add --for {user} --allow {operation} {resource}"))
}

/// Quotes a word for a shell if necessary.
pub(crate) fn shell_word(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/@:".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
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
            (Alter, Cluster, "", "alter --cluster"),
        ] {
            let denied =
                BrokerError::Denied { who: "a b".into(), operation, kind, name: name.into() };
            let expected = format!("duramen acl add --for 'a b' --allow {expected}");
            assert_eq!(missing_acl(&denied.to_string()), Some(expected));
        }
    }
}
