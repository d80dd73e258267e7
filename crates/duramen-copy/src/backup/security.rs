//! Saves and restores users, API keys, ACLs and quotas.

use std::collections::BTreeSet;

use bytes::Bytes;
use duramen_auth::Change;
use duramen_client::{Client, ErrorCode};
use duramen_command::error::CliError;
use duramen_proto::v1::ExportSecurityResponse;
use duramen_report::numbers::count;

use super::progress::Progress;
use crate::archive::Archive;
use crate::archive::format::{Content, Manifest, decode_security, encode_security, security_path};
use crate::limits;

/// Fails unless the client may save and restore users, so that a command fails before its long part.
pub(super) async fn check_permission(client: &Client) -> Result<(), CliError> {
    export_page(client, u32::MAX).await.map(drop)
}

/// Writes the files with the cluster's users, API keys, ACLs and quotas.
pub(super) async fn save(
    client: &Client,
    archive: &Archive,
    progress: &Progress,
) -> Result<Vec<Content>, CliError> {
    let pages = export_unchanged(client).await?;
    if let Some(keys) = pages.first().map(|page| page.signing_keys).filter(|keys| *keys > 0) {
        let keys = count(keys.into(), "signing key");
        progress.note(&format!("skipped {keys}: such keys are valid only in their cluster"));
    }
    let mut files = Vec::new();
    for page in pages {
        let file = encode_security(&page.items);
        let content = Content::of(&file);
        progress.add(file.len());
        archive.write(&security_path(content), file).await?;
        files.push(content);
    }
    Ok(files)
}

/// Returns pages that belong to one state. A change between two pages could hide a denial.
async fn export_unchanged(client: &Client) -> Result<Vec<ExportSecurityResponse>, CliError> {
    let mut previous = Vec::new();
    for _ in 0..limits::BACKUP_ATTEMPTS {
        let (mut pages, mut skip, mut more) = (Vec::new(), 0_u32, true);
        while more {
            let page = export_page(client, skip).await?;
            skip = skip.saturating_add(u32::try_from(page.items.len()).unwrap_or(u32::MAX));
            more = page.more && !page.items.is_empty();
            pages.push(page);
        }
        if pages.len() == 1 || pages == previous {
            return Ok(pages);
        }
        previous = pages;
    }
    Err(CliError::Failed("users or ACLs change all the time: run the backup again".into()))
}

async fn export_page(client: &Client, skip: u32) -> Result<ExportSecurityResponse, CliError> {
    if client.security().who_am_i().await?.mode == "off" {
        let problem = "the cluster runs without security, so it has no users, ACLs or quotas";
        return Err(CliError::Failed(format!("{problem}: leave out --security")));
    }
    client.backup().export_security(skip).await.map_err(|error| match error.code() {
        Some(ErrorCode::InvalidRequest) => CliError::Failed(format!(
            "--security needs nodes of this version, but one answered: {error}"
        )),
        _ => error.into(),
    })
}

/// Reads the users, API keys, ACLs and quotas of a backup.
pub(super) async fn read(archive: &Archive, manifest: &Manifest) -> Result<Vec<Change>, CliError> {
    let missing =
        "this backup has no users, ACLs or quotas, because it was made without --security";
    let mut changes = Vec::new();
    for content in manifest.security.as_ref().ok_or(CliError::Failed(missing.into()))? {
        let path = security_path(*content);
        let file = archive.read(&path, *content).await?;
        changes.extend(decode_security(&file).map_err(|problem| archive.damaged(&path, &problem))?);
    }
    Ok(changes)
}

/// Adds what the cluster lacks. The changes are applied in order, so denials are in effect first.
pub(super) async fn restore(
    client: &Client,
    changes: &[Change],
    progress: &Progress,
) -> Result<(), CliError> {
    // A saved key would give its holder the rights of another user with the same name.
    let mut other_users = BTreeSet::new();
    for (done, change) in changes.iter().enumerate() {
        progress.show(format!("{done} of {} users, keys, ACLs and quotas", changes.len()));
        if matches!(change, Change::CreateKey(_, key) if other_users.contains(&key.user))
            || client.backup().restore_security(&Bytes::from(change.encode())).await?
        {
            continue;
        }
        if let Change::CreateUser { name, .. } = change {
            progress.note(&format!(
                "user {name:?} exists: it keeps its password, keys and role, and gets the saved ACLs"
            ));
            other_users.insert(name);
        } else {
            let act = change.describe().join(", ");
            progress.note(&format!("did not {act}, because the cluster has another one"));
        }
    }
    Ok(())
}
