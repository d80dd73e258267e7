//! Decodes, filters and formats records, with or without a group.

use duramen_command::context::Context;
use duramen_command::error::CliError;
use duramen_command::filter::RecordFilter;
use duramen_command::render::{Renderer, Shown};

use super::ConsumeArgs;
use super::decode::Decoder;

pub(super) struct Printer {
    renderer: Renderer,
    filter: RecordFilter,
    decoder: Option<Decoder>,
}

impl Printer {
    pub(super) async fn new(args: &ConsumeArgs, context: &Context) -> Result<Self, CliError> {
        let renderer = args.render.renderer(context.json)?;
        let filter = RecordFilter::parse(args.matching.as_deref())?;
        let decoder = args.decoder(context).await?;
        Ok(Self { renderer, filter, decoder })
    }

    /// Appends a record to `out`. Returns `false` if the filter excludes it.
    pub(super) async fn print(
        &mut self,
        record: Shown<'_>,
        out: &mut Vec<u8>,
    ) -> Result<bool, CliError> {
        let (key, value) = match &mut self.decoder {
            Some(decoder) => {
                (decoder.decode_key(record.key).await?, decoder.decode(record.value).await?)
            }
            None => (None, None),
        };
        // The filter sees a decoded string without its quotes.
        let unquoted = key.as_deref().and_then(|it| serde_json::from_slice::<String>(it).ok());
        let mut shown = record;
        let printed_key = key.as_deref().or(shown.key);
        shown.key = unquoted.as_deref().map(str::as_bytes).or(printed_key);
        shown.value = value.as_deref().or(shown.value);
        if !self.filter.matches(&shown) {
            return Ok(false);
        }
        shown.key = printed_key;
        self.renderer.render(&shown, out);
        Ok(true)
    }
}
