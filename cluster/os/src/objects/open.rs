//! Opens the store at a place: chooses the crate's builder and sets the environment's settings, our
//! HTTP transport and few retries. Does not check that the store answers.

use std::path::Path as Directory;
use std::str::FromStr;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};

use super::place::{Kind, StoreLocation};
use super::transport::Transport;
use crate::http;

/// Maximum number of retries after a failed request. Callers try again later anyway.
const RETRIES_MAX: usize = 2;
/// No retry begins after a call has taken this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Pause before the first retry, and maximum pause before later ones.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(2));

/// Opens the store. Also returns the prefix of all its names.
pub fn open(place: &StoreLocation, environment: &[(String, String)]) -> Result<(Box<dyn ObjectStore>, Path), String> {
    let (kind, name, prefix) = match place {
        StoreLocation::Directory(path) => return Ok((directory(path)?, Path::default())),
        StoreLocation::Bucket { kind, bucket, prefix } => (*kind, bucket, prefix),
    };
    let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
    let advice = match kind {
        Kind::S3 => "AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, unless it is Amazon's, AWS_ENDPOINT",
        Kind::Google => "GOOGLE_SERVICE_ACCOUNT, the path of a service account's JSON file",
        Kind::Azure => "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
    };
    match bucket(kind, name, environment) {
        Ok(store) => Ok((store, prefix)),
        Err(error) => Err(format!("{place} cannot be used: {error}. Check the environment: {advice}.")),
    }
}

/// Opens a directory. Does not create a missing one: its disk may not be mounted, and the mount
/// would hide any object stored there before.
fn directory(path: &Directory) -> Result<Box<dyn ObjectStore>, String> {
    if !path.is_dir() {
        return Err(format!(
            "{} is not a directory: make it, or mount what it belongs to, and start again",
            path.display()
        ));
    }
    let store = LocalFileSystem::new_with_prefix(path);
    let store = store.map_err(|error| format!("{} cannot be used: {error}", path.display()))?;
    Ok(Box::new(store.with_fsync(true)))
}

/// Opens a bucket with the builder of its service.
fn bucket(kind: Kind, name: &str, environment: &[(String, String)]) -> object_store::Result<Box<dyn ObjectStore>> {
    let transport = Transport { tls: http::tls(http::native_root_certificates()) };
    match kind {
        Kind::S3 => {
            let settings = settings::<AmazonS3ConfigKey>(environment, "AWS_");
            let builder =
                settings.fold(AmazonS3Builder::new(), |builder, (key, value)| builder.with_config(key, value));
            // Removes objects one by one, because some stores with this interface lack bulk removal.
            let builder = builder.with_bucket_name(name).with_disable_bulk_delete(true);
            Ok(Box::new(builder.with_http_connector(transport).with_retry(retries()).build()?))
        }
        Kind::Google => {
            let settings = settings::<GoogleConfigKey>(environment, "GOOGLE_");
            let builder = settings
                .fold(GoogleCloudStorageBuilder::new(), |builder, (key, value)| builder.with_config(key, value));
            Ok(Box::new(builder.with_bucket_name(name).with_http_connector(transport).with_retry(retries()).build()?))
        }
        Kind::Azure => {
            let settings = settings::<AzureConfigKey>(environment, "AZURE_");
            let builder =
                settings.fold(MicrosoftAzureBuilder::new(), |builder, (key, value)| builder.with_config(key, value));
            Ok(Box::new(
                builder.with_container_name(name).with_http_connector(transport).with_retry(retries()).build()?,
            ))
        }
    }
}

/// Environment settings with the given prefix that the crate knows. All others belong to other
/// tools.
fn settings<'e, K: FromStr>(
    environment: &'e [(String, String)],
    prefix: &'e str,
) -> impl Iterator<Item = (K, &'e String)> {
    let ours = environment.iter().filter(move |(name, _)| name.starts_with(prefix));
    ours.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
}

fn retries() -> RetryConfig {
    let backoff = BackoffConfig { init_backoff: BACKOFF.0, max_backoff: BACKOFF.1, base: 2.0 };
    RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT }
}
