//! Reads all backups of an archive and reports damage.

use std::collections::BTreeMap;

use super::report::{Summary, byte_counter, run_jobs};
use crate::archive::Archive;
use crate::archive::format::{Chunk, Content};
use crate::context::Context;
use crate::error::CliError;
use crate::output;

/// Runs `duramen verify` for an archive.
pub(crate) async fn verify(location: &str, context: &Context) -> Result<(), CliError> {
    let (archive, bar) = (&Archive::open(location)?, &byte_counter());
    archive.newest().await?;
    // The problem of each file that was read, if it has one.
    let mut checked = BTreeMap::<String, Option<String>>::new();
    let (mut backups, mut damaged, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    for number in archive.numbers().await? {
        let manifest = match archive.read_manifest(number).await {
            Ok(manifest) => manifest,
            Err(error) => {
                problems.push(error.full_text());
                damaged.push(number);
                continue;
            }
        };
        let files = manifest.files();
        let unread = files.iter().filter(|(path, _)| !checked.contains_key(*path));
        let results = run_jobs(bar, "files", unread, |(path, content)| async move {
            bar.inc(content.bytes.into());
            Ok((path.clone(), check(archive, path, *content).await.err().map(|it| it.full_text())))
        });
        let results = results.await?;
        checked.extend(results);
        if files.keys().any(|path| checked[path].is_some()) {
            damaged.push(number);
        }
        backups.push(Summary::of(number, &manifest, None));
    }
    bar.finish_and_clear();
    problems.extend(checked.into_values().flatten());
    let is_sound = damaged.is_empty();
    if context.json {
        output::json(&serde_json::json!({
            "sound": is_sound, "backups": backups, "damaged": damaged, "problems": problems,
        }))?;
    } else {
        let advice =
            "delete the damaged files, and the next backup copies what the cluster still has";
        let verdict = if is_sound {
            "no damage".to_owned()
        } else {
            format!("damaged backups: {damaged:?}; {advice}")
        };
        let mut lines = backups.iter().map(Summary::to_string).chain(problems).chain([verdict]);
        lines.try_for_each(|line| output::line(&line))?;
    }
    if is_sound { Ok(()) } else { Err(CliError::Reported) }
}

async fn check(archive: &Archive, path: &str, content: Content) -> Result<(), CliError> {
    let file = archive.read(path, content).await?;
    let Some((_, chunk)) = Chunk::from_path(path) else { return Ok(()) };
    chunk.batches(file).map(drop).map_err(|problem| archive.damaged(path, &problem))
}
