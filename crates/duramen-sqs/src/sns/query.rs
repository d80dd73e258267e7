//! Decodes requests in the Query protocol: a form whose names are paths, such as `Tags.member.1.Key`.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;

use crate::error::{Code, Failure, invalid};
use crate::format::{AttributeValue, Texts};
use crate::limits;

/// The version of SQS's own Query protocol.
const SQS_VERSION: &str = "2012-11-05";

/// The parameters of any action. A missing text is empty.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) action: String,
    pub(crate) accounts: Vec<String>,
    pub(crate) action_names: Vec<String>,
    pub(crate) attribute_name: String,
    pub(crate) attribute_value: String,
    pub(crate) attributes: Texts,
    pub(crate) endpoint: String,
    /// The entries of a batch, with their ids.
    pub(crate) entries: Vec<(String, SentMessage)>,
    pub(crate) label: String,
    pub(crate) message: SentMessage,
    pub(crate) name: String,
    pub(crate) next_token: String,
    pub(crate) protocol: String,
    pub(crate) subscription_arn: String,
    pub(crate) tag_keys: Vec<String>,
    pub(crate) tags: Texts,
    /// `TopicArn`, `TargetArn` or `ResourceArn`.
    pub(crate) topic_arn: String,
}

/// A message as it is published.
#[derive(Debug)]
pub(crate) struct SentMessage {
    pub(crate) attributes: BTreeMap<String, AttributeValue>,
    pub(crate) deduplication_id: Option<String>,
    pub(crate) group: Option<String>,
    pub(crate) structure: Option<String>,
    pub(crate) subject: Option<String>,
    pub(crate) text: String,
}

impl Request {
    pub(crate) fn parse(body: &[u8]) -> Result<Self, Failure> {
        let mut form = Form::parse(body)?;
        if form.text("Version") == SQS_VERSION {
            return Err(Code::InvalidAction.because(
                "only the JSON protocol of SQS is supported: use an SDK from 2024 or later",
            ));
        }
        // The ARN is always returned, because no subscription waits for a confirmation.
        form.take("ReturnSubscriptionArn");
        let mut arns = ["TopicArn", "TargetArn", "ResourceArn"].into_iter();
        let request = Self {
            action: form.text("Action"),
            accounts: form.texts("AWSAccountId")?,
            action_names: form.texts("ActionName")?,
            attribute_name: form.text("AttributeName"),
            attribute_value: form.text("AttributeValue"),
            attributes: form
                .list("Attributes", "entry", |it| Ok((it.text("key"), it.text("value"))))?,
            endpoint: form.text("Endpoint"),
            entries: form.list("PublishBatchRequestEntries", "member", |it| {
                Ok((it.text("Id"), it.message()?))
            })?,
            label: form.text("Label"),
            message: form.message()?,
            name: form.text("Name"),
            next_token: form.text("NextToken"),
            protocol: form.text("Protocol"),
            subscription_arn: form.text("SubscriptionArn"),
            tag_keys: form.texts("TagKeys")?,
            tags: form.list("Tags", "member", |it| Ok((it.text("Key"), it.text("Value"))))?,
            topic_arn: arns.find_map(|name| form.take(name)).unwrap_or_default(),
        };
        form.finish()?;
        Ok(request)
    }
}

/// The parameters that have not been taken yet.
#[derive(Default)]
struct Form(Texts);

impl Form {
    fn parse(body: &[u8]) -> Result<Self, Failure> {
        let body = str::from_utf8(body).map_err(|_| invalid("the request is not UTF-8"))?;
        let mut all = Texts::new();
        for pair in body.split('&').filter(|it| !it.is_empty()) {
            if all.len() == limits::QUERY_PARAMETERS_MAX {
                return Err(invalid(format!("the request has more than {} parameters", all.len())));
            }
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if all.insert(decode(name)?, decode(value)?).is_some() {
                return Err(invalid(format!("the request has the parameter {name:?} twice")));
            }
        }
        Ok(Self(all))
    }

    fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name)
    }

    fn text(&mut self, name: &str) -> String {
        self.take(name).unwrap_or_default()
    }

    fn texts(&mut self, name: &str) -> Result<Vec<String>, Failure> {
        self.list(name, "member", |it| Ok(it.text("")))
    }

    /// Reads the items `NAME.KIND.1`, `NAME.KIND.2` and so on, in the order of their numbers.
    fn list<T, C: FromIterator<T>>(
        &mut self,
        name: &str,
        kind: &str,
        read: impl Fn(&mut Self) -> Result<T, Failure>,
    ) -> Result<C, Failure> {
        // An empty list is sent as its name.
        if self.take(name).is_some_and(|it| !it.is_empty()) {
            return Err(invalid(format!("{name} must be a list")));
        }
        let prefix = format!("{name}.{kind}.");
        let mut items = BTreeMap::<u32, Self>::new();
        for (key, value) in self.0.extract_if(.., |key, _| key.starts_with(&prefix)) {
            let path = &key[prefix.len()..];
            let (number, field) = path.split_once('.').unwrap_or((path, ""));
            let number = number.parse().map_err(|_| invalid(format!("{key:?} needs a number")))?;
            items.entry(number).or_default().0.insert(field.to_owned(), value);
        }
        let read_all = |mut item: Self| {
            let value = read(&mut item)?;
            item.finish().map(|()| value)
        };
        items.into_values().map(read_all).collect()
    }

    fn message(&mut self) -> Result<SentMessage, Failure> {
        let attribute = |it: &mut Self| {
            let value = AttributeValue {
                data_type: it.text("Value.DataType"),
                string_value: it.take("Value.StringValue"),
                binary_value: it.take("Value.BinaryValue"),
                ..AttributeValue::default()
            };
            Ok((it.text("Name"), value))
        };
        Ok(SentMessage {
            attributes: self.list("MessageAttributes", "entry", attribute)?,
            deduplication_id: self.take("MessageDeduplicationId"),
            group: self.take("MessageGroupId"),
            structure: self.take("MessageStructure"),
            subject: self.take("Subject"),
            text: self.text("Message"),
        })
    }

    fn finish(self) -> Result<(), Failure> {
        match self.0.keys().next() {
            Some(name) => Err(invalid(format!("the parameter {name:?} is not supported"))),
            None => Ok(()),
        }
    }
}

fn decode(text: &str) -> Result<String, Failure> {
    let spaced = text.replace('+', " ");
    let decoded = percent_decode_str(&spaced).decode_utf8();
    Ok(decoded.map_err(|_| invalid("a parameter is not UTF-8"))?.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_keeps_the_order_of_its_numbers() {
        let body = b"TagKeys.member.10=c&TagKeys.member.2=a+%2B&TagKeys.member.9=%C3%A9&Tags=";
        assert_eq!(Request::parse(body).unwrap().tag_keys, ["a +", "é", "c"]);
    }

    #[test]
    fn invalid_query_is_rejected_with_its_cause() {
        let cases = [
            ("PhoneNumber=1", "PhoneNumber"),
            ("TopicArn=a&TargetArn=b", "TargetArn"),
            ("Tags.member.1.Color=a", "Color"),
            ("Tags.member.x.Key=a", "number"),
            ("Name=a&Name=b", "twice"),
            ("Message=%ff", "UTF-8"),
            ("Action=SendMessage&Version=2012-11-05", "JSON protocol"),
        ];
        for (body, cause) in cases {
            assert!(Request::parse(body.as_bytes()).unwrap_err().message.contains(cause), "{body}");
        }
    }

    #[test]
    fn query_has_a_limited_number_of_parameters() {
        let parse = |count| {
            let pairs: Vec<_> = (0..count).map(|it| format!("TagKeys.member.{it}=a")).collect();
            Request::parse(pairs.join("&").as_bytes())
        };
        assert!(parse(limits::QUERY_PARAMETERS_MAX).is_ok());
        assert!(parse(limits::QUERY_PARAMETERS_MAX + 1).is_err());
    }
}
