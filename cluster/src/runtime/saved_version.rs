//! The file that records the cluster version of a data directory. A node reads it before any other
//! file, so its format must never change.

use std::io;

use nethical_env::Disk;
use nethical_protocol::version::ClusterVersion;

use crate::runtime::message::encoded;
use crate::runtime::state_file::StateFile;

const FILE: StateFile = StateFile { name: "version", kind: 120 };

encoded!(ClusterVersion);

/// Reads the version. Returns `None` if the file is missing or corrupt. The replicas check the versions
/// of their snapshots and entries in any case.
pub async fn read(disk: &dyn Disk) -> io::Result<Option<ClusterVersion>> {
    Ok(FILE.read(disk).await?.and_then(Result::ok))
}

/// Durably saves `version`, unless the file already contains it or a newer version.
pub async fn raise(disk: &dyn Disk, version: ClusterVersion) -> io::Result<()> {
    if read(disk).await? >= Some(version) { Ok(()) } else { FILE.write(disk, &version).await }
}
