//! `nethical cluster rotate-keys`, and the file that stores a recovery key.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use ring::rand::{SecureRandom, SystemRandom};

use nethical_audit::keys::keyring::parse_kek;
use nethical_audit::keys::recovery::RecoveryKey;
use nethical_protocol::api::{GetStatus, KeyRotation, RotateMasterKey};
use nethical_protocol::error::Code;

use crate::connect::endpoint::EndpointArgs;
use crate::files::{read_text_if_exists, replace_durably, with_suffix};
use crate::node;
use crate::output::{Exit, Format, exit_code, exit_error, has_code};

/// The arguments of `nethical cluster rotate-keys`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Also replace the certificate authority (CA), and write its certificate to FILE. Clients keep working,
    /// but trust the previous CA until you give them this file. All join tokens become invalid.
    #[arg(long, value_name = "FILE")]
    new_ca: Option<PathBuf>,
    /// Also replace the recovery key, and write it to FILE, which must not exist. Later
    /// backups cannot be restored with the previous recovery key.
    #[arg(long, value_name = "FILE")]
    new_recovery_key: Option<PathBuf>,
    #[command(flatten)]
    endpoint: EndpointArgs,
}

/// Reads a recovery key. Returns `None` if the file does not exist.
pub fn read_recovery_key(path: &Path) -> anyhow::Result<Option<RecoveryKey>> {
    let invalid =
        || exit_error(Exit::Usage, format!("{} is not a recovery key, which has 64 hex digits", path.display()));
    read_text_if_exists(path)?.map(|text| parse_kek(&text).map(RecoveryKey).ok_or_else(invalid)).transpose()
}

fn create_recovery_key(path: &Path) -> anyhow::Result<RecoveryKey> {
    if path.exists() {
        return Err(exit_error(
            Exit::Usage,
            format!("{} already exists; choose a new file for the new key", path.display()),
        ));
    }
    let mut key = [0; 32];
    SystemRandom::new().fill(&mut key).ok().context("the system random number generator failed")?;
    replace_durably(path, hex::encode(key).as_bytes(), 0o600).with_context(|| format!("writing {}", path.display()))?;
    Ok(RecoveryKey(key))
}

/// Rotates the keys. A new recovery key is on disk before the cluster uses it.
pub async fn rotate(args: RotateArgs, format: Format) -> anyhow::Result<()> {
    let admin = args.endpoint.connect()?;
    if let Some(path) = &args.new_ca {
        // Check first that the certificate can be saved, because a rotation cannot be undone.
        let probe = with_suffix(path, ".tmp");
        let writable = std::fs::write(&probe, "").and_then(|()| std::fs::remove_file(&probe));
        writable.map_err(|error| exit_error(Exit::Usage, format!("cannot write {}: {error}", path.display())))?;
    }
    // Detect a wrong endpoint before there is a new key file that the user would have to keep.
    admin.call(GetStatus {}).await?;
    let recovery_key = args.new_recovery_key.as_deref().map(create_recovery_key).transpose()?;
    let recovery_public_key = recovery_key.map(|key| hex::encode(key.public_key()));
    let body = KeyRotation { new_ca: args.new_ca.is_some(), recovery_public_key };
    let rotated = node::send_change(&admin, RotateMasterKey { body })
        .await
        .map_err(|error| handle_rotation_error(error, &args))?;

    let mut lines = vec![format!("the cluster now uses master key {}", rotated.master_key)];
    if let Some(path) = &args.new_ca {
        let written = replace_durably(path, rotated.ca_certificate.as_bytes(), 0o644);
        written.with_context(|| format!("the keys were rotated, but {} cannot be written", path.display()))?;
        lines
            .push(format!("give the new CA certificate {} to all clients, and create new join tokens", path.display()));
    }
    if !rotated.skipped_homes.is_empty() {
        lines.push(format!(
            "these homes are lost and keep their backup key, so restoring them needs the recovery key from the time \
             of their loss: {}",
            rotated.skipped_homes.join(", ")
        ));
    }
    if !rotated.problems.is_empty() {
        format.line(&rotated, &lines.join("\n"))?;
        let advice = "repeat the command without options, and keep all recovery keys until it succeeds";
        return Err(exit_error(Exit::Unhealthy, format!("{}; {advice}", rotated.problems.join("; "))));
    }

    if !rotated.homes.is_empty() {
        lines.push(format!("these homes have a new backup key: {}", rotated.homes.join(", ")));
    }
    if let Some(path) = &args.new_recovery_key {
        lines.push(format!("a restore now needs {}; save it as recovery-key in the cluster directory", path.display()));
    }
    format.line(&rotated, &lines.join("\n"))
}

/// Deletes the new recovery key if the cluster has refused it, so that nobody saves it in place of the real one.
fn handle_rotation_error(error: anyhow::Error, args: &RotateArgs) -> anyhow::Error {
    let Some(path) = &args.new_recovery_key else { return error };
    let had_no_effect = exit_code(&error) == Exit::Refused as u8 || has_code(&error, Code::NoQuorum);
    if had_no_effect && std::fs::remove_file(path).is_ok() {
        return error;
    }
    error.context(format!(
        "it is unknown whether {} is in use; keep both recovery keys, and rotate again",
        path.display()
    ))
}
