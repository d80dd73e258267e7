//! Reads all backups of an archive and reports damage.

use std::collections::BTreeMap;

use serde::Serialize;

use super::progress::Progress;
use super::report::Summary;
use crate::archive::Archive;
use crate::archive::format::{Chunk, Content};
use crate::context::Context;
use crate::error::CliError;
use crate::output;

/// The result of checking an archive.
#[derive(Default, Serialize)]
pub(super) struct Findings {
    sound: bool,
    backups: Vec<Summary>,
    /// The numbers of the backups with a problem.
    damaged: Vec<u32>,
    pub(super) problems: Vec<String>,
}

/// Runs `duramen verify` for an archive.
pub(crate) async fn verify(location: &str, context: &Context) -> Result<(), CliError> {
    let found = run(&Archive::open(location)?, &Progress::shown()).await?;
    if context.json {
        output::json(&found)?;
    } else {
        let advice =
            "delete the damaged files, and the next backup copies what the cluster still has";
        let verdict = if found.sound {
            "no damage".to_owned()
        } else {
            format!("damaged backups: {:?}; {advice}", found.damaged)
        };
        let backups = found.backups.iter().map(Summary::to_string);
        backups.chain(found.problems).chain([verdict]).try_for_each(|line| output::line(&line))?;
    }
    if found.sound { Ok(()) } else { Err(CliError::Reported) }
}

pub(super) async fn run(archive: &Archive, progress: &Progress) -> Result<Findings, CliError> {
    archive.newest().await?;
    // The problem of each file that was read, if it has one.
    let mut checked = BTreeMap::<String, Option<String>>::new();
    let mut found = Findings::default();
    for number in archive.numbers().await? {
        let manifest = match archive.read_manifest(number).await {
            Ok(manifest) => manifest,
            Err(error) => {
                found.problems.push(error.full_text());
                found.damaged.push(number);
                continue;
            }
        };
        let files = manifest.files();
        let unread = files.iter().filter(|(path, _)| !checked.contains_key(*path));
        let results = progress.run_jobs("files", unread, |(path, content)| async move {
            progress.add(content.bytes as usize);
            Ok((path.clone(), check(archive, path, *content).await.err().map(|it| it.full_text())))
        });
        let results = results.await?;
        checked.extend(results);
        if files.keys().any(|path| checked[path].is_some()) {
            found.damaged.push(number);
        }
        found.backups.push(Summary::of(number, &manifest, None));
    }
    found.problems.extend(checked.into_values().flatten());
    found.sound = found.damaged.is_empty();
    Ok(found)
}

async fn check(archive: &Archive, path: &str, content: Content) -> Result<(), CliError> {
    let file = archive.read(path, content).await?;
    let Some((_, chunk)) = Chunk::from_path(path) else { return Ok(()) };
    chunk.batches(file).map(drop).map_err(|problem| archive.damaged(path, &problem))
}
