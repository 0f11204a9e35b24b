//! The author of a change to the cluster's configuration.

/// The credential that requests a change to the control state. The control state stores the author of
/// each item, which determines who owns the item.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Author {
    /// Id of the credential, or empty if the cluster makes the change automatically. For an OIDC token,
    /// the id contains a hash of the token's subject, so an author never contains a person's name.
    pub credential: String,
    /// Whether the credential is valid for all tenants. If so, the cluster owns the items that it sets.
    pub is_cluster_wide: bool,
}

impl Author {
    /// Returns the author of the changes that the cluster makes automatically.
    pub fn cluster() -> Self {
        Self::cluster_wide("")
    }

    /// Returns the author for a credential that is valid for all tenants.
    pub fn cluster_wide(credential: &str) -> Self {
        Self { credential: credential.to_owned(), is_cluster_wide: true }
    }
}
