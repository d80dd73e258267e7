//! Derives a user's name from the names in a client certificate.

use duramen_types::NameKind;

use crate::identity::check_user_name;

/// A rule that cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid name rule {0:?}: expected KIND:PATTERN or KIND:PATTERN=USER, where KIND is cn, dns, \
     uri or email, PATTERN contains at most one *, and the user's name contains no colon"
)]
pub struct NameRuleError(Box<str>);

/// An ordered list of rules. The default is `cn:*`.
///
/// | rule | name in the certificate | user |
/// |---|---|---|
/// | `cn:*` | `ada` | `ada` |
/// | `dns:*.apps.example.com` | `shop.apps.example.com` | `shop` |
/// | `uri:spiffe://prod/*` | `spiffe://prod/eu/shop` | `eu/shop` |
/// | `dns:billing.example.com=billing` | `billing.example.com` | `billing` |
/// | `email:ada@example.com` | `ada@example.com` | `ada@example.com` |
///
/// Host names are converted to lower case, and a `*` in them matches no dot unless it is the whole
/// pattern. All other names are compared byte by byte.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameRules(Vec<Rule>);

impl Default for NameRules {
    fn default() -> Self {
        Self(vec![Rule { kind: NameKind::CommonName, pattern: "*".to_owned(), user: None }])
    }
}

impl NameRules {
    /// Parses rules. An empty list selects the default.
    ///
    /// # Errors
    /// Returns the first invalid rule.
    pub fn parse(rules: &[String]) -> Result<Self, NameRuleError> {
        if rules.is_empty() {
            return Ok(Self::default());
        }
        let parse = |rule: &str| Rule::parse(rule).ok_or_else(|| NameRuleError(rule.into()));
        rules.iter().map(|rule| parse(rule)).collect::<Result<_, _>>().map(Self)
    }

    /// Returns the user of a certificate. The first rule that matches any of the names decides. If
    /// that rule yields different users or an invalid name, the certificate has no user.
    #[must_use]
    pub fn name(&self, names: &[(NameKind, String)]) -> Option<String> {
        for rule in &self.0 {
            let names = names.iter().filter(|(kind, _)| *kind == rule.kind);
            let mut users = names.filter_map(|(_, name)| rule.apply(name));
            if let Some(user) = users.next() {
                // A wildcard certificate stands for many hosts.
                let is_unique = users.all(|other| other == user) && !user.contains('*');
                return (is_unique && check_user_name(&user).is_ok()).then_some(user);
            }
        }
        None
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    kind: NameKind,
    pattern: String,
    user: Option<String>,
}

impl Rule {
    fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once(':')?;
        let kind = match kind {
            "cn" => NameKind::CommonName,
            "dns" => NameKind::Dns,
            "uri" => NameKind::Uri,
            "email" => NameKind::Email,
            _ => return None,
        };
        let (pattern, user) = rest.rsplit_once('=').unzip();
        let pattern = normalize(kind, pattern.unwrap_or(rest));
        let fixed = user.or((!pattern.contains('*')).then_some(&pattern));
        let is_valid = !pattern.is_empty()
            && pattern.matches('*').count() <= 1
            && fixed.is_none_or(|user| check_user_name(user).is_ok() && !user.contains('*'));
        is_valid.then(|| Self { kind, pattern, user: user.map(str::to_owned) })
    }

    fn apply(&self, name: &str) -> Option<String> {
        let name = normalize(self.kind, name);
        let matched = match self.pattern.split_once('*') {
            None => (name == self.pattern).then_some(name.as_str())?,
            Some(("", "")) => &name,
            Some((prefix, suffix)) => {
                let part = name.strip_prefix(prefix)?.strip_suffix(suffix)?;
                let spans_labels = self.kind == NameKind::Dns && part.contains('.');
                (!part.is_empty() && !spans_labels).then_some(part)?
            }
        };
        Some(self.user.as_deref().unwrap_or(matched).to_owned())
    }
}

fn normalize(kind: NameKind, name: &str) -> String {
    if kind == NameKind::Dns { name.to_ascii_lowercase() } else { name.to_owned() }
}

#[cfg(test)]
mod tests {
    use NameKind::{CommonName, Dns, Email, Uri};

    use super::*;

    fn user(rules: &str, names: &[(NameKind, &str)]) -> Option<String> {
        let rules: Vec<_> = rules.split_whitespace().map(str::to_owned).collect();
        let names: Vec<_> = names.iter().map(|(kind, name)| (*kind, (*name).to_owned())).collect();
        NameRules::parse(&rules).unwrap().name(&names)
    }

    #[test]
    fn rules_match_whole_names_of_their_kind() {
        for (rule, kind, name, expected) in [
            ("", CommonName, "Ada", Some("Ada")),
            ("", Dns, "ada", None),
            ("", CommonName, "", None),
            ("", CommonName, "node:1", None),
            ("", CommonName, "*", None),
            ("", CommonName, "admin\0.evil", None),
            ("", CommonName, "admin\n", None),
            ("cn:admin", CommonName, "admin", Some("admin")),
            ("cn:admin", CommonName, "x,CN=admin", None),
            ("cn:admin", CommonName, "admin+OU=x", None),
            ("cn:ab*ba", CommonName, "aba", None),
            ("cn:a=b=ada", CommonName, "a=b", Some("ada")),
            ("dns:*", Dns, "a.example", Some("a.example")),
            ("dns:*.Apps.example", Dns, "Shop.APPS.example", Some("shop")),
            ("dns:*.apps.example", Dns, "a.b.apps.example", None),
            ("dns:*.apps.example", Dns, "a.apps.example.evil", None),
            ("dns:*.apps.example", Dns, "a.appsxexample", None),
            ("dns:*.apps.example", Dns, "a*.apps.example", None),
            ("dns:*.apps.example=app", Dns, ".apps.example", None),
            ("dns:k.example=billing", Dns, "k.example", Some("billing")),
            ("dns:k.example=billing", Dns, "\u{212a}.example", None),
            ("dns:k.example=billing", Dns, "*.example", None),
            ("uri:spiffe://prod/*", Uri, "spiffe://prod/eu/shop", Some("eu/shop")),
            ("uri:spiffe://prod/*", Uri, "spiffe://prod.evil/shop", None),
            ("uri:spiffe://prod/*", CommonName, "spiffe://prod/shop", None),
            ("email:*@example.com", Email, "ada@example.com", Some("ada")),
            ("email:*@example.com", Email, "ada@example.com@evil", None),
        ] {
            assert_eq!(user(rule, &[(kind, name)]).as_deref(), expected, "{rule} {name:?}");
        }
    }

    #[test]
    fn ambiguous_certificate_has_no_user() {
        let names = [(Dns, "a.example"), (Dns, "b.example"), (CommonName, "ada")];
        assert_eq!(user("dns:*.example cn:*", &names), None);
        assert_eq!(user("uri:* cn:* dns:*", &names).unwrap(), "ada");
        assert_eq!(user("dns:*.example=app", &names).unwrap(), "app");
        for other in ["admin", "", "\0"] {
            assert_eq!(user("", &[(CommonName, "ada"), (CommonName, other)]), None);
        }
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rule in
            ["", "*", "ip:*", "cn:", "cn:=a", "cn:a=", "cn:*.*", "cn:*=app-*", "uri:spiffe://a"]
        {
            assert_eq!(NameRules::parse(&[rule.to_owned()]), Err(NameRuleError(rule.into())));
        }
    }
}
