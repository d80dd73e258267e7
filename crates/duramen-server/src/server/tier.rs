//! Checks the options of tiered storage, and opens the store.

use std::time::Duration;

use clap::Args;
use duramen_broker::TierOptions;
use duramen_command::error::CliError;
use duramen_command::values::{duration, expand_home, size};
use duramen_env::Env;
use duramen_store::Location;

use super::options::{Options, TIER};
use crate::limits::TIER_OBJECT_BYTES_MAX;

/// The validated form of [`TierOptions`], before the store is opened.
#[derive(Clone, Debug)]
pub(super) struct TierSettings {
    pub(super) location: Location,
    pub(super) interval: Duration,
    pub(super) object_bytes: u64,
    pub(super) grace: Duration,
    pub(super) cache_bytes: u64,
    pub(super) upload_rate: Option<u64>,
}

impl TierSettings {
    /// Returns `None` without `--tier`.
    pub(super) fn new(options: &Options) -> Result<Option<Self>, CliError> {
        let interval = time("interval", options.tier_interval.as_deref())?;
        let grace = time("grace", options.tier_grace.as_deref())?;
        let Some(url) = &options.tier else {
            let size = options.tier_object_bytes.or(options.tier_cache_bytes);
            if interval.or(grace).is_some() || size.or(options.tier_upload_rate).is_some() {
                return Err(CliError::Usage("the --tier-* options need --tier".into()));
            }
            return Ok(None);
        };
        if interval == Some(Duration::ZERO) {
            return Err(CliError::Usage("--tier-interval must be positive".into()));
        }
        let object_bytes = options.tier_object_bytes.unwrap_or(TierOptions::OBJECT_BYTES);
        if !(1..=TIER_OBJECT_BYTES_MAX).contains(&object_bytes) {
            return Err(CliError::Usage("--tier-object-bytes must be from 1 to 1GiB".into()));
        }
        Ok(Some(Self {
            location: location(url)
                .map_err(|problem| CliError::Usage(format!("--tier {problem}")))?,
            interval: interval.unwrap_or(TierOptions::INTERVAL),
            object_bytes,
            grace: grace.unwrap_or(TierOptions::GRACE),
            cache_bytes: options.tier_cache_bytes.unwrap_or(options.budget().tier_cache_bytes()),
            upload_rate: options.tier_upload_rate.filter(|rate| *rate > 0),
        }))
    }

    pub(super) fn open(&self, env: &Env) -> Result<TierOptions, CliError> {
        let url = self.location.to_string();
        let store = duramen_store::open_for_node(&self.location, &env.tasks)
            .map_err(|error| CliError::Failed(format!("could not open {url}: {error}")))?;
        Ok(TierOptions {
            store,
            url,
            object_bytes: self.object_bytes,
            interval: self.interval,
            grace: self.grace,
            cache_bytes: self.cache_bytes,
            upload_bytes_per_second: self.upload_rate,
        })
    }
}

/// Parses `--tier`. A rejected URL may contain a secret, so the error omits it.
fn location(url: &str) -> Result<Location, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match Location::parse(url) {
        Some(Location::Dir(dir)) => {
            std::path::absolute(expand_home(dir)?).map(Location::Dir).map_err(|it| it.to_string())
        }
        Some(Location::S3 { bucket, prefix })
            if !bucket.is_empty() && bucket.bytes().all(is_plain) && !prefix.contains('?') =>
        {
            Ok(Location::S3 { bucket, prefix })
        }
        _ => {
            Err("must be a directory or s3://BUCKET/PREFIX; keys belong in AWS_* variables".into())
        }
    }
}

fn time(name: &str, given: Option<&str>) -> Result<Option<Duration>, CliError> {
    let Some(text) = given else { return Ok(None) };
    let length = duration(text).map_err(|error| {
        CliError::Usage(format!("--tier-{name} {text:?} is not a duration such as 1h: {error}"))
    })?;
    // More than a century means never, and could overflow a deadline.
    Ok(Some(length.min(Duration::from_secs(u32::MAX.into()))))
}

/// The options of tiered storage in a command that starts servers.
#[derive(Debug, Default, Args)]
pub struct TierArgs {
    /// Store for the old records of tiered topics: s3://BUCKET/PREFIX or a directory
    #[arg(long, value_name = "URL", help_heading = TIER)]
    tier: Option<String>,
    /// Longest time that a record waits for its upload [default: 1h]
    #[arg(long, value_name = "DURATION", help_heading = TIER)]
    tier_interval: Option<String>,
    /// Upload when a partition has this many new bytes [default: 67108864]
    #[arg(long, value_name = "BYTES", help_heading = TIER, value_parser = size::<u64>)]
    tier_object_bytes: Option<u64>,
    /// How long an object stays after it is no longer needed [default: 1h]
    #[arg(long, value_name = "DURATION", help_heading = TIER)]
    tier_grace: Option<String>,
    /// Memory for data that was read from the store [default: 75497472]
    #[arg(long, value_name = "BYTES", help_heading = TIER, value_parser = size::<u64>)]
    tier_cache_bytes: Option<u64>,
    /// Bytes per second that a node uploads; 0 = no limit [default: 0]
    #[arg(long, value_name = "BYTES", help_heading = TIER, value_parser = size::<u64>)]
    tier_upload_rate: Option<u64>,
}

impl TierArgs {
    /// Creates the tier's directory if it has one, and returns the flags for the servers.
    ///
    /// # Errors
    /// Fails if an option is invalid, or if the directory cannot be created.
    pub fn prepare(&self) -> Result<Vec<String>, CliError> {
        let options = Options {
            tier: self.tier.clone(),
            tier_interval: self.tier_interval.clone(),
            tier_object_bytes: self.tier_object_bytes,
            tier_grace: self.tier_grace.clone(),
            tier_cache_bytes: self.tier_cache_bytes,
            tier_upload_rate: self.tier_upload_rate,
            ..Options::default()
        };
        let Some(tier) = TierSettings::new(&options)? else { return Ok(Vec::new()) };
        if let Location::Dir(dir) = &tier.location {
            std::fs::create_dir_all(dir).map_err(CliError::file("create", dir))?;
        }
        Ok(vec![
            format!("--tier={}", tier.location),
            format!("--tier-interval={}ms", tier.interval.as_millis().max(1)),
            format!("--tier-object-bytes={}", tier.object_bytes),
            format!("--tier-grace={}ms", tier.grace.as_millis()),
            format!("--tier-cache-bytes={}", tier.cache_bytes),
            format!("--tier-upload-rate={}", tier.upload_rate.unwrap_or(0)),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::resolve;
    use super::*;

    const REQUIRED: &str = "id = 1\ndir = 'data'\nseed = ['a:1']";

    #[test]
    fn invalid_tier_options_are_rejected_without_showing_secrets() {
        resolve(&["--tier=s3://a/b", "--tier-object-bytes=1GiB"], &[], REQUIRED).unwrap();
        for line in [
            "--tier=",
            "--tier=s3://",
            "--tier=s3://key:secret@a/b",
            "--tier=s3://a/b?key=secret",
            "--tier=ftp://secret",
            "--tier-grace=1h",
            "--tier=a --tier-grace=soon",
            "--tier=a --tier-interval=0s",
            "--tier=a --tier-object-bytes=0",
            "--tier=a --tier-object-bytes=1073741825",
        ] {
            let flags: Vec<&str> = line.split(' ').collect();
            let error = resolve(&flags, &[], REQUIRED).unwrap_err();
            assert!(error.contains("--tier") && !error.contains("secret"), "{line}: {error}");
        }
    }

    #[test]
    fn prepared_flags_configure_a_server_with_the_defaults() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().join("tier");
        let args = TierArgs { tier: Some(dir.display().to_string()), ..TierArgs::default() };
        let flags = args.prepare().unwrap();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let tier = resolve(&flags, &[], REQUIRED).unwrap().tier.unwrap();
        assert!(dir.is_dir());
        assert_eq!([tier.interval, tier.grace], [Duration::from_secs(3600); 2]);
        assert_eq!((tier.object_bytes, tier.cache_bytes), (64 << 20, 72 << 20));
        assert_eq!((tier.location, tier.upload_rate), (Location::Dir(dir), None));
    }
}
