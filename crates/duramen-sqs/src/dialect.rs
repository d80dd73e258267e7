//! What the broker needs to know about the labels of this listener.

use duramen_broker::Dialect;

/// The labels of SQS and SNS.
#[derive(Clone, Copy, Debug)]
pub struct Labels;

impl Dialect for Labels {
    fn unenforced_labels(&self) -> &'static [(&'static str, &'static str)] {
        &[
            ("label.sqs.Policy", "Policy"),
            ("label.sqs.KmsMasterKeyId", "KmsMasterKeyId"),
            ("label.sqs.SqsManagedSseEnabled", "SqsManagedSseEnabled"),
            ("label.sns.Policy", "Policy"),
            ("label.sns.KmsMasterKeyId", "KmsMasterKeyId"),
        ]
    }
}
