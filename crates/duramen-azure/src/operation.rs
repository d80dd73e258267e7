//! The operations of the protocol, and which one a request asks for.

use crate::error::{Code, Failure};
use crate::target::{Query, Resource};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    ListQueues,
    GetService,
    SetService,
    GetStatistics,
    CreateQueue,
    DeleteQueue,
    GetMetadata,
    SetMetadata,
    GetPolicies,
    SetPolicies,
    Put,
    Peek,
    Get,
    Clear,
    Update,
    Delete,
}

impl Operation {
    pub(crate) fn of(resource: &Resource, method: &str, query: &Query) -> Result<Self, Failure> {
        let is_peek = match query.get("peekonly").map(str::to_ascii_lowercase).as_deref() {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => return Err(Code::InvalidQueryParameterValue.because("peekonly is invalid")),
        };
        match (resource, method, query.get("comp")) {
            (Resource::Account, "GET", Some("list")) => Ok(Self::ListQueues),
            (Resource::Account, "GET", Some("properties")) => Ok(Self::GetService),
            (Resource::Account, "PUT", Some("properties")) => Ok(Self::SetService),
            (Resource::Account, "GET", Some("stats")) => Ok(Self::GetStatistics),
            (Resource::Queue(_), "PUT", None) => Ok(Self::CreateQueue),
            (Resource::Queue(_), "GET" | "HEAD", Some("metadata")) => Ok(Self::GetMetadata),
            (Resource::Queue(_), "PUT", Some("metadata")) => Ok(Self::SetMetadata),
            (Resource::Queue(_), "GET" | "HEAD", Some("acl")) => Ok(Self::GetPolicies),
            (Resource::Queue(_), "PUT", Some("acl")) => Ok(Self::SetPolicies),
            (Resource::Messages(_), "POST", None) => Ok(Self::Put),
            (Resource::Messages(_), "GET", None) => {
                Ok(if is_peek { Self::Peek } else { Self::Get })
            }
            // With a pop receipt, the client means one message whose id the path has lost.
            (Resource::Messages(_) | Resource::Queue(_), "DELETE", None)
                if query.get("popreceipt").is_some() =>
            {
                Err(Code::InvalidUri.because("the id of the message is missing"))
            }
            (Resource::Queue(_), "DELETE", None) => Ok(Self::DeleteQueue),
            (Resource::Messages(_), "DELETE", None) => Ok(Self::Clear),
            (Resource::Message { .. }, "PUT", None) => Ok(Self::Update),
            (Resource::Message { .. }, "DELETE", None) => Ok(Self::Delete),
            (_, _, Some(part)) => {
                Err(Code::UnsupportedQueryParameter
                    .because(format!("comp={part} is not supported")))
            }
            (_, method, None) => Err(Code::UnsupportedHttpVerb
                .because(format!("{method} is not supported for this path"))),
        }
    }
}
