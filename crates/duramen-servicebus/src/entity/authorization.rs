//! The `AuthorizationRules` of an entity. They are stored so that provisioning works, but grant nothing.

use serde_json::{Value, json};

use crate::format::xml::{Element, leaf};
use crate::limits::{AUTHORIZATION_RULES_MAX, KEY_NAME_BYTES_MAX};

/// Replaces each key, which may still be a secret elsewhere. The clients expect 44 characters of Base64.
const NO_KEY: &str = "Duramen/does/not/store/or/accept/these/keys=";
const RIGHTS: [&str; 3] = ["Manage", "Send", "Listen"];
const INSTANCE: &str = "http://www.w3.org/2001/XMLSchema-instance";

/// Returns the names and rights as JSON, or else what was expected. Without rules, the text is empty.
pub(super) fn read(rules: &Element) -> Result<String, String> {
    if rules.children.is_empty() {
        return Ok(String::new());
    }
    if rules.children.len() > AUTHORIZATION_RULES_MAX {
        return Err(format!("at most {AUTHORIZATION_RULES_MAX} rules"));
    }
    let mut stored = Vec::new();
    for rule in &rules.children {
        let name = rule.text_of("KeyName").unwrap_or_default();
        if name.is_empty() || name.len() > KEY_NAME_BYTES_MAX {
            return Err(format!("rules with a KeyName of 1 to {KEY_NAME_BYTES_MAX} bytes"));
        }
        let mut rights = Vec::new();
        for right in rule.child("Rights").iter().flat_map(|it| &it.children) {
            let right = right.text.trim();
            if !RIGHTS.contains(&right) {
                return Err(format!("rules with the rights {}", RIGHTS.join(", ")));
            }
            if !rights.contains(&right) {
                rights.push(right);
            }
        }
        stored.push(json!([name, rights]));
    }
    Ok(Value::Array(stored).to_string())
}

/// Returns the content of the element for a result of [`read`].
pub(super) fn to_xml(stored: &str) -> String {
    let rules: Vec<(String, Vec<String>)> = serde_json::from_str(stored).unwrap_or_default();
    let mut xml = String::new();
    for (name, rights) in rules {
        let rights: String = rights.iter().map(|it| leaf("AccessRights", it)).collect();
        let content = [
            leaf("ClaimType", "SharedAccessKey"),
            leaf("ClaimValue", "None"),
            format!("<Rights>{rights}</Rights>"),
            leaf("KeyName", &name),
            leaf("PrimaryKey", NO_KEY),
            leaf("SecondaryKey", NO_KEY),
        ];
        xml.push_str(&format!(
            r#"<AuthorizationRule xmlns:i="{INSTANCE}" i:type="SharedAccessAuthorizationRule">{}</AuthorizationRule>"#,
            content.concat()
        ));
    }
    xml
}
