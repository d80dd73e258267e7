//! The stored access policies of a queue, to which shared access signatures can refer.

use std::collections::BTreeSet;

use duramen_broker::QueueEdit;
use duramen_net::xml::Element;
use http::StatusCode;

use crate::call::Call;
use crate::document;
use crate::error::{Code, Failure, Reply};
use crate::format::{empty, parse_time};
use crate::limits::{POLICIES_MAX, POLICY_ID_CHARACTERS_MAX};

const LABEL: &str = "label.azure.policies";
const ROOT: &str = "SignedIdentifiers";

impl Call<'_> {
    pub(crate) async fn policies(&self, name: &str) -> Result<Element, Failure> {
        let (queue, _) = self.broker.queues().find_queue(self.session, name).await?;
        Ok(queue
            .settings
            .get(LABEL)
            .and_then(|it| document::parse(it, ROOT))
            .unwrap_or_else(|| Element::named(ROOT)))
    }

    pub(crate) async fn set_policies(&self, name: &str) -> Reply {
        let mut all = if self.body.is_empty() {
            Element::named(ROOT)
        } else {
            document::of_body(self.body, ROOT)?
        };
        if all.children.len() > POLICIES_MAX {
            return Err(Code::InvalidXmlDocument
                .because(format!("a queue has at most {POLICIES_MAX} policies")));
        }
        if !all.children.iter().all(is_valid)
            || all.children.iter().map(|it| it.trimmed_at(&["Id"])).collect::<BTreeSet<_>>().len()
                < all.children.len()
        {
            let rule = "each policy needs a unique Id of up to 64 characters, times in ISO 8601, \
                        and only the permissions r, a, u and p";
            return Err(Code::InvalidXmlNodeValue.because(rule));
        }
        // Azure omits an empty `AccessPolicy`.
        for policy in &mut all.children {
            policy.children.retain(|it| it.name == "Id" || !it.children.is_empty());
        }
        let set = [(LABEL.to_owned(), document::to_xml(&all).into_text())].into();
        self.broker
            .queues()
            .alter_queue(
                self.session,
                QueueEdit { name: name.to_owned(), set, ..QueueEdit::default() },
            )
            .await?;
        // A removed policy revokes its signatures at every node.
        self.broker.metadata().spread().await;
        Ok(empty(StatusCode::NO_CONTENT))
    }
}

fn is_valid(policy: &Element) -> bool {
    let field = |name| policy.trimmed_at(&["AccessPolicy", name]);
    policy.name == "SignedIdentifier"
        && policy
            .trimmed_at(&["Id"])
            .is_some_and(|id| id.chars().count() <= POLICY_ID_CHARACTERS_MAX)
        && ["Start", "Expiry"].into_iter().filter_map(field).all(|it| parse_time(it).is_some())
        && field("Permission").unwrap_or_default().chars().all(|it| "raup".contains(it))
}
