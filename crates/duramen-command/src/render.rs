//! Formats records as JSON, text or with a template.

mod json;
mod printf;
mod template;
mod text;

use clap::{Args, ValueEnum};
use duramen_client::{ConsumerRecord, Timestamp};
use duramen_record::RecordView;

use crate::error::CliError;
pub use json::{ContentJson, RecordJson, text_or_base64};
pub use template::Template;
use text::TextFormat;

/// A record to be printed.
#[derive(Clone, Debug)]
pub struct Shown<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: u32,
    /// The offset in the partition.
    pub offset: u64,
    /// The timestamp.
    pub timestamp: Timestamp,
    /// The key, unless it is null.
    pub key: Option<&'a [u8]>,
    /// The value, unless it is null.
    pub value: Option<&'a [u8]>,
    pub(crate) headers: Vec<(&'a [u8], Option<&'a [u8]>)>,
}

impl<'a> Shown<'a> {
    /// Creates a record that borrows from its batch.
    pub fn view(topic: &'a str, partition: u32, record: &RecordView<'a>) -> Self {
        Self {
            topic,
            partition,
            offset: record.offset.get(),
            timestamp: record.timestamp,
            key: record.key,
            value: record.value,
            headers: record.headers.clone().map(|header| (header.key, header.value)).collect(),
        }
    }

    /// Creates a record from an owned one.
    pub fn owned(record: &'a ConsumerRecord) -> Self {
        let headers = record.headers.iter();
        Self {
            topic: &record.topic,
            partition: record.partition.get(),
            offset: record.offset.get(),
            timestamp: record.timestamp,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: headers
                .map(|header| (header.key.as_bytes(), header.value.as_deref()))
                .collect(),
        }
    }
}

/// The output format of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RecordFormat {
    /// The value and selected columns.
    Text,
    /// A JSON object with all fields.
    Json,
}

/// Options for formatting records.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Output options")]
pub struct RenderArgs {
    /// Format of records; --json is the same as --format json
    #[arg(long, value_enum)]
    format: Option<RecordFormat>,
    /// Print the timestamp before the value
    #[arg(long)]
    print_timestamp: bool,
    /// Print the partition before the value
    #[arg(long)]
    print_partition: bool,
    /// Print the offset before the value
    #[arg(long)]
    print_offset: bool,
    /// Print the headers before the value
    #[arg(long)]
    print_headers: bool,
    /// Print the key before the value
    #[arg(long)]
    print_key: bool,
    /// Separator between the columns of a text line
    #[arg(long, default_value = "\t")]
    separator: String,
    /// Text for a null key or value
    #[arg(long, default_value = "null")]
    null: String,
    /// Custom format with {topic} {partition} {offset} {timestamp} {time} {key} {value} {headers}
    /// {header:NAME}, \n, \t, {{ and }}
    #[arg(long, value_name = "TEXT", conflicts_with_all = [
        "format", "print_timestamp", "print_partition", "print_offset", "print_headers",
        "print_key",
    ])]
    template: Option<String>,
    /// Custom format as in kcat and rpk: %t topic, %p partition, %o offset, %k key, %v or %s value,
    /// %h headers, %d or %T timestamp
    #[arg(long, short = 'f', value_name = "FORMAT", value_parser = printf::to_template)]
    #[arg(conflicts_with_all = [
        "format", "print_timestamp", "print_partition", "print_offset", "print_headers",
        "print_key", "template",
    ])]
    printf: Option<String>,
}

/// Formats records.
#[derive(Clone, Debug)]
pub enum Renderer {
    /// As JSON objects.
    Json,
    /// As columns of text.
    Text(TextFormat),
    /// By a template.
    Template(Template),
}

impl RenderArgs {
    /// Returns the selected renderer.
    pub fn renderer(&self, json: bool) -> Result<Renderer, CliError> {
        if let Some(template) = self.template.as_ref().or(self.printf.as_ref()) {
            let template = Template::parse(template, &self.null)
                .map_err(|error| CliError::Usage(error.to_string()))?;
            return Ok(Renderer::Template(template));
        }
        if json || self.format == Some(RecordFormat::Json) {
            return Ok(Renderer::Json);
        }
        Ok(Renderer::Text(TextFormat {
            timestamp: self.print_timestamp,
            partition: self.print_partition,
            offset: self.print_offset,
            headers: self.print_headers,
            key: self.print_key,
            separator: self.separator.clone(),
            null: self.null.clone(),
        }))
    }
}

impl Renderer {
    /// Appends a record and a line feed.
    pub fn render(&self, record: &Shown<'_>, out: &mut Vec<u8>) {
        match self {
            Self::Json => json::render(record, out),
            Self::Text(format) => format.render(record, out),
            Self::Template(template) => template.render(record, out),
        }
        out.push(b'\n');
    }
}

/// Appends the headers as one column: `name=value`, separated by commas.
fn headers_text(record: &Shown<'_>, null: &str, out: &mut Vec<u8>) {
    for (place, (key, value)) in record.headers.iter().enumerate() {
        if place > 0 {
            out.push(b',');
        }
        out.extend_from_slice(key);
        out.push(b'=');
        out.extend_from_slice(value.unwrap_or(null.as_bytes()));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A record with all fields.
    pub(crate) fn sample() -> Shown<'static> {
        Shown {
            topic: "quakes",
            partition: 3,
            offset: 42,
            timestamp: Timestamp::from_millis(1_517_363_399_650),
            key: Some(b"uw61"),
            value: Some(b"{\"mag\":0.31}"),
            headers: vec![(b"a", Some(b"1")), (b"b", None)],
        }
    }

    pub(crate) fn rendered(renderer: &Renderer, record: &Shown<'_>) -> String {
        let mut out = Vec::new();
        renderer.render(record, &mut out);
        String::from_utf8(out).unwrap()
    }
}
