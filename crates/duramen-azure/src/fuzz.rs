//! The decoders of this listener, for the fuzzer.

use duramen_env::fuzz::{Decoder, MemoryLimit, Verdict};

use crate::document;
use crate::format::{message_text, parse_pop_receipt};
use crate::signature::Signature;
use crate::target::{Query, Resource};

/// All decoders.
pub const DECODERS: &[Decoder] = &[
    Decoder {
        name: "azure-message",
        run: |bytes| message_text(bytes).map_or(Verdict::Refused, |_| Verdict::Accepted),
        seeds: || {
            let text = "<MessageText>a&lt;&#13;<![CDATA[b]]></MessageText>";
            vec![format!("<?xml version='1.0'?><QueueMessage>{text}</QueueMessage>").into_bytes()]
        },
        seal: None,
        memory: MemoryLimit::FIELDS,
    },
    Decoder {
        name: "azure-document",
        run: |bytes| document::of_body(bytes, "A").map_or(Verdict::Refused, |_| Verdict::Accepted),
        seeds: || vec![b"<A><B><C>a&lt;&#13;</C><D/></B></A>".to_vec()],
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
    Decoder {
        name: "azure-head",
        run: |bytes| head(bytes).map_or(Verdict::Refused, |_| Verdict::Accepted),
        seeds: || {
            let target = "/id/q/messages/a%20b?popreceipt=AAAA&visibilitytimeout=1";
            vec![format!("{target}\nSharedKey id:AAAA\nSat, 31 Jan 2026 12:00:00 GMT").into_bytes()]
        },
        seal: None,
        memory: MemoryLimit::MESSAGES,
    },
];

/// Reads lines with the target, the authorization and the date of a request.
fn head(bytes: &[u8]) -> Option<bool> {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let request = http::Request::put(lines.next()?);
    let request = request.header("authorization", lines.next()?).header("x-ms-date", lines.next()?);
    let head = request.body(()).ok()?.into_parts().0;
    let query = Query::parse(&head.uri).ok()?;
    Resource::parse(head.uri.path()).ok()?;
    let has_receipt = parse_pop_receipt(query.get("popreceipt")?, "id").is_ok();
    Some(Signature::of(&head)?.verify("secret", &query) && has_receipt)
}
