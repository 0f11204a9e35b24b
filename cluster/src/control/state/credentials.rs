//! The cluster's credentials, and the validation of their creation and revocation.
//!
//! The control group and every node build this state from the same events. Listeners authenticate
//! callers against their own node's copy, so a request never waits for a remote lookup.

use std::collections::VecDeque;
use std::sync::Arc;

use nethical_protocol::sha256::Sha256;
use nethical_protocol::tables::{ControlTable, ControlTableUsage};

use nethical_protocol::control::caller::{Caller, Permission, Role, forbidden};
use nethical_protocol::control::{
    ADMIN_TOKEN_PREFIX, Author, Credential, CredentialMatch, JOIN_TOKEN_PREFIX, KEY_PREFIX, Lineage, Proof,
};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::ids::ControlRevision;
use nethical_protocol::limits::{
    API_KEY_OVERLAP_S_MAX, CREDENTIAL_AGENTS_MAX, CREDENTIALS_PER_TENANT_MAX, NAME_BYTES_MAX,
};
use nethical_protocol::topology::home::check_topology_name;

use super::authors::Item;
use super::table::{Index, Table, Tombstones};
use super::{ChangeV1, ControlCommandV1, ControlState, EventV1, RevisionedEventV1, check_name, invalid};
use crate::runtime::cbor::encoded_bytes;

pub(crate) mod cascade;
pub(crate) mod issuers;

/// Id of a cluster's first admin token, and the name of all keys with the role `root`.
pub const ADMIN_TOKEN_ID: &str = "admin-token";

/// Maximum number of regions in a join token.
const JOIN_REGIONS_MAX: usize = 64;
const SECOND_NS: u64 = 1_000_000_000;
/// Number of recent cascading revocations whose results are retained, so that the response to the
/// original or a repeated request can list the revoked credentials.
const CASCADES_MAX: usize = 64;
/// Maximum encoded size of a tenant's credentials. One credential can take 20 kB, so without this
/// limit one tenant could fill the control state. It also bounds the list of the tenant's keys.
const TENANT_BYTES_MAX: u64 = 12 * 1024 * 1024;
/// Once a tenant has this many credentials, each new credential evicts an expired one.
pub(super) const EVICTION_THRESHOLD: usize = 1_024;

/// All credentials that have not been revoked, including expired credentials.
#[derive(Debug, Clone, Default, serde::Serialize, serde::Deserialize)]
pub struct Credentials {
    by_id: Table<String, Arc<Credential>>,
    /// Maps each client certificate name to its credential id.
    certificates: Table<String, String>,
    /// Each tenant's credentials, keyed by [`expiry_key`].
    by_tenant: Index<(u64, String)>,
    /// Sum of [`counted_bytes`] over each tenant's credentials.
    tenant_bytes: Table<String, u64>,
    /// The ids of the credentials that have the same parent.
    children: Index<String>,
    /// The ids of the API keys that replaced the same key.
    successors: Index<String>,
    /// The ids of the credentials whose expiry was set by a key rotation.
    replaced: Table<String, ()>,
    /// The digest of every admin token that was ever registered, by id. Entries are never removed,
    /// so that a node's configuration cannot bring a revoked token back.
    #[serde(default)]
    admin_tokens: Table<String, CredentialMatch>,
    revoked: Tombstones<String, RevokedCredential>,
    /// The ids in `revoked`, by the cause of their cascading revocation.
    pub(super) revoked_by_cause: Index<String>,
    /// The results of recent cascading revocations, oldest first. Only responses use them, so
    /// snapshots omit them.
    #[serde(skip)]
    cascades: Arc<VecDeque<Cascade>>,
}

/// What the control state keeps of a recently revoked credential.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub struct RevokedCredential {
    /// The credential's role.
    pub role: Role,
    /// The tenant that the credential was limited to, or empty for all tenants.
    pub tenant: String,
    /// See [`EventV1::CredentialRevoked`].
    cause: Option<String>,
}

/// The cause of a cascading revocation (the revoked credential or removed issuer), and the
/// credentials that were revoked with it.
type Cascade = (String, Arc<Vec<Credential>>);

impl Credentials {
    /// Applies an event to the set of credentials. Unrelated events are ignored.
    pub(super) fn apply_event(&mut self, event: &RevisionedEventV1) {
        match &event.event {
            EventV1::Credential { credential, replaces } => {
                if let Some((old, until_ns)) = replaces {
                    self.set_expiry(old, *until_ns);
                }
                if credential.role == Role::Root && replaces.is_none() {
                    self.admin_tokens.insert(credential.id.clone(), credential.matcher.clone());
                }
                self.insert(credential);
            }
            EventV1::CredentialRevoked { id, cause } => {
                let Some(stored) = self.get(id) else { return };
                let revoked =
                    RevokedCredential { role: stored.role, tenant: stored.tenant.clone(), cause: cause.clone() };
                self.revoked.insert(event.revision, id.clone(), revoked);
                if let Some(cause) = cause {
                    self.revoked_by_cause.insert_nested(cause, id.clone(), ());
                }
                self.remove(id, cause.as_deref());
            }
            // An issuer name can be reused. If this name was removed before, discard the list of
            // credentials that were revoked then. It must not be mixed with the list for this
            // removal.
            EventV1::IssuerRemoved { name } => {
                let prefix = cascade::issuer_prefix(name);
                Arc::make_mut(&mut self.cascades).retain(|(cause, _)| *cause != prefix);
            }
            EventV1::CredentialExpiry { id, until_ns } => self.set_expiry(id, *until_ns),
            _ => {}
        }
    }

    fn insert(&mut self, credential: &Credential) {
        let id = &credential.id;
        if let CredentialMatch::Certificate(name) = &credential.matcher {
            self.certificates.insert(name.clone(), id.clone());
        }
        if let Some(old) = &credential.lineage.replaces {
            self.successors.insert_nested(old, id.clone(), ());
        }
        self.by_tenant.insert_nested(&credential.tenant, expiry_key(credential), ());
        *self.tenant_bytes.entry(credential.tenant.clone()).or_default() += counted_bytes(credential);
        self.children.insert_nested(&credential.lineage.parent, id.clone(), ());
        self.by_id.insert(id.clone(), Arc::new(credential.clone()));
    }

    fn set_expiry(&mut self, id: &str, until_ns: u64) {
        if let Some(credential) = self.by_id.get_mut(id).map(Arc::make_mut) {
            self.by_tenant.remove_nested(&credential.tenant, &expiry_key(credential));
            credential.until_ns = until_ns;
            self.by_tenant.insert_nested(&credential.tenant, expiry_key(credential), ());
            self.replaced.insert(id.to_owned(), ());
        }
    }

    /// Removes a credential. Its children are reassigned to its parent, so that revoking any
    /// remaining ancestor still revokes them. If the removal is part of the cascading revocation of
    /// `cause`, it is recorded for [`Self::revoked_with`].
    fn remove(&mut self, id: &str, cause: Option<&str>) {
        let Some(removed) = self.by_id.remove(id).map(Arc::unwrap_or_clone) else { return };
        let parent = &removed.lineage.parent;
        if let CredentialMatch::Certificate(name) = &removed.matcher
            && self.certificates.get(name) == Some(&removed.id)
        {
            self.certificates.remove(name);
        }
        if let Some(old) = &removed.lineage.replaces {
            self.successors.remove_nested(old, &removed.id);
        }
        self.by_tenant.remove_nested(&removed.tenant, &expiry_key(&removed));
        let bytes = self.total_bytes_of(&removed.tenant).saturating_sub(counted_bytes(&removed));
        if bytes == 0 {
            self.tenant_bytes.remove(&removed.tenant);
        } else {
            self.tenant_bytes.insert(removed.tenant.clone(), bytes);
        }
        self.children.remove_nested(parent, &removed.id);
        self.replaced.remove(id);

        let orphans = self.children.remove(id).unwrap_or_default();
        for child in orphans.keys() {
            self.children.insert_nested(parent, child.clone(), ());
            if let Some(credential) = self.by_id.get_mut(child) {
                Arc::make_mut(credential).lineage.parent.clone_from(parent);
            }
        }

        let Some(cause) = cause else { return };
        let cascades = Arc::make_mut(&mut self.cascades);
        match cascades.back_mut() {
            Some((last_cause, revoked_credentials)) if last_cause.as_str() == cause => {
                Arc::make_mut(revoked_credentials).push(removed)
            }
            _ => cascades.push_back((cause.to_owned(), Arc::new(vec![removed]))),
        }
        let retained: usize = cascades.iter().map(|(_, revoked_credentials)| revoked_credentials.len()).sum();
        if cascades.len() > CASCADES_MAX || (cascades.len() > 1 && retained > CREDENTIALS_PER_TENANT_MAX) {
            cascades.pop_front();
        }
    }

    /// Returns the credentials that were revoked together with `cause` in a recent cascading
    /// revocation.
    pub fn revoked_with(&self, cause: &str) -> &[Credential] {
        let cascade = self.cascades.iter().find(|(cascade_cause, _)| cascade_cause.as_str() == cause);
        cascade.map(|(_, revoked_credentials)| revoked_credentials.as_slice()).unwrap_or_default()
    }

    /// Returns the credential that matches the presented API key or certificate. The credential may
    /// have expired, so the caller must check its validity.
    pub fn find_by_proof(&self, proof: &Proof) -> Option<&Credential> {
        match proof {
            Proof::Key(key) => {
                let digest = digest_of_key(key);
                let rest = key.strip_prefix(KEY_PREFIX).or_else(|| key.strip_prefix(ADMIN_TOKEN_PREFIX));
                let embedded_id = rest.and_then(|rest| rest.split_once('_')).map(|(id, _)| id);
                // An operator may choose any text as the admin token, so it does not contain its id.
                let ids = embedded_id.into_iter().chain(self.admin_tokens.keys().map(String::as_str));
                // This compares digests, which reveal nothing about the keys, so the comparison
                // does not need to be constant-time.
                ids.filter_map(|id| self.get(id)).find(|credential| credential.matcher == digest)
            }
            Proof::Certificate(names) => {
                let id = names.iter().find_map(|name| self.certificates.get(name))?;
                self.get(id)
            }
            Proof::Session(_) => None,
        }
    }

    /// Returns the credential that matches a join token. It may have expired.
    pub fn join_token(&self, token: &str) -> Option<&Credential> {
        let (id, _) = token.strip_prefix(JOIN_TOKEN_PREFIX)?.split_once('_')?;
        self.get(id).filter(|credential| credential.role == Role::Join && credential.matcher == digest_of_key(token))
    }

    /// Returns the credential with this id.
    pub fn get(&self, id: &str) -> Option<&Credential> {
        self.by_id.get(id).map(|credential| &**credential)
    }

    /// Returns all credentials, sorted by id.
    pub fn all(&self) -> impl Iterator<Item = &Credential> {
        self.by_id.values().map(|credential| &**credential)
    }

    /// Returns a tenant's credentials, or the cluster-wide credentials if `tenant` is empty, sorted
    /// by expiry.
    pub(super) fn of_tenant(&self, tenant: &str) -> impl Iterator<Item = &Credential> {
        self.by_tenant.iter_nested(tenant).filter_map(|((_, id), _)| self.get(id))
    }

    /// Returns the keys with the role `root`, including expired ones.
    pub fn admin_keys(&self) -> impl Iterator<Item = &Credential> {
        self.of_tenant("").filter(|credential| credential.role == Role::Root)
    }

    /// Returns the digest of every admin token that was ever registered, including revoked ones.
    pub fn admin_tokens(&self) -> impl Iterator<Item = &CredentialMatch> {
        self.admin_tokens.values()
    }

    fn total_bytes_of(&self, tenant: &str) -> u64 {
        self.tenant_bytes.get(tenant).copied().unwrap_or(0)
    }

    /// Returns the unexpired credentials of the tenant that is closest to its capacity. A tenant with large
    /// credentials has a lower capacity, because their total size is bounded too.
    pub(super) fn usage_of_fullest_tenant(&self, now_ns: u64) -> ControlTableUsage {
        let table = ControlTable::Credentials;
        let count_max = table.capacity() as u64;
        let mut fullest = ControlTableUsage { table, used: 0, capacity: count_max, tenant: None };
        for (tenant, bytes) in &self.tenant_bytes {
            let stored = self.by_tenant.len_nested(tenant) as u64;
            let capacity = count_max.min(TENANT_BYTES_MAX * stored / (*bytes).max(1));
            let is_fuller = |used: u64| used * fullest.capacity > fullest.used * capacity;
            if !is_fuller(stored) {
                continue;
            }
            let used = self.of_tenant(tenant).filter(|credential| credential.is_valid(now_ns)).count() as u64;
            if is_fuller(used) {
                let tenant = if tenant.is_empty() { None } else { Some(tenant.clone()) };
                fullest = ControlTableUsage { table, used, capacity, tenant };
            }
        }
        fullest
    }

    /// Returns `true` if `credential` has not expired. Times are nanoseconds since the Unix epoch.
    ///
    /// Log time can be ahead of the wall clock after a wrong clock has been corrected. The overlap of a
    /// rotated key began in log time, so it must end in log time too. Other credentials expire by the
    /// wall clock, so that the wrong clock does not lock them out.
    pub fn is_live(&self, credential: &Credential, wall_ns: u64, log_ns: impl FnOnce() -> u64) -> bool {
        credential.is_valid(if self.replaced.contains_key(&credential.id) { log_ns() } else { wall_ns })
    }

    /// Returns the credentials that were replaced in a key rotation, sorted by id.
    pub(super) fn replaced(&self) -> impl Iterator<Item = &Credential> {
        self.replaced.keys().filter_map(|id| self.get(id))
    }

    /// Returns a credential that was revoked after the compaction horizon.
    pub fn revoked(&self, id: &str) -> Option<&RevokedCredential> {
        self.revoked.get(&id.to_owned())
    }

    /// Returns the revision that revoked a credential, if it is after the compaction horizon.
    pub(super) fn revoked_at(&self, id: &str) -> Option<ControlRevision> {
        self.revoked.revision(&id.to_owned())
    }

    fn was_revoked(&self, id: &str) -> bool {
        self.revoked(id).is_some()
    }

    /// Drops the tombstones of the credentials that were revoked up to revision `horizon`, and
    /// returns their ids.
    pub(super) fn forget_revoked(&mut self, horizon: ControlRevision) -> Vec<String> {
        let mut ids = Vec::new();
        for (id, revoked) in self.revoked.expire(horizon) {
            if let Some(cause) = &revoked.cause {
                self.revoked_by_cause.remove_nested(cause, &id);
            }
            ids.push(id);
        }
        ids
    }
}

/// Returns a key that sorts credentials by expiry. Credentials that never expire come last.
fn expiry_key(credential: &Credential) -> (u64, String) {
    let until_ns = if credential.until_ns == 0 { u64::MAX } else { credential.until_ns };
    (until_ns, credential.id.clone())
}

/// Returns a credential's encoded size without the fields that change while it is stored: its
/// lineage, when its parent is revoked, and its expiry, when it is rotated.
pub(super) fn counted_bytes(credential: &Credential) -> u64 {
    encoded_bytes(&Credential { until_ns: 0, lineage: Default::default(), ..credential.clone() }) as u64
}

/// Returns the SHA-256 digest by which an API key is recognized.
pub fn digest_of_key(key: &str) -> CredentialMatch {
    CredentialMatch::Key(Sha256::digest(key.as_bytes()))
}

/// Returns the caller identity that a credential authenticates.
pub fn caller_of(credential: &Credential) -> Caller {
    let Credential { id, name, role, tenant, agents, groups, .. } = credential.clone();
    let tenant = Some(tenant).filter(|tenant| !tenant.is_empty());
    Caller {
        credential: id,
        name,
        role,
        tenant,
        agents,
        groups,
        token: None,
        session: None,
        created_rev: credential.lineage.created_rev,
    }
}

/// Returns the event that creates a credential, or `None` if it already exists, for example because
/// the request was retried. Fails if the credential has been revoked.
pub(super) fn put(
    state: &ControlState,
    author: &Author,
    requested: &Credential,
    ttl_s: u64,
    replaces: Option<&(String, u64)>,
) -> Result<Option<EventV1>, Problem> {
    let credentials = state.credentials();
    // The role and name of an admin key cannot be requested, but a rotation keeps them.
    let old = replaces.and_then(|(old, _)| credentials.get(old));
    let rotates_admin_key = requested.role == Role::Root && old.is_some_and(|old| old.role == Role::Root);
    if !rotates_admin_key {
        check_new_credential(Some(state), requested)?;
    }

    let now_ns = state.now_ns();
    if credentials.get(&requested.id).is_some() {
        return Ok(None);
    }
    // Ids are random, so this is a delayed duplicate of the command that created the credential.
    if credentials.was_revoked(&requested.id) {
        return Err(invalid(format!("credential {} was created and has since been revoked", requested.id)));
    }
    if requested.role == Role::Join && ttl_s == 0 {
        return Err(invalid("a join token must expire; set its lifetime"));
    }
    if let CredentialMatch::Certificate(name) = &requested.matcher
        && let Some(other) = credentials.find_by_proof(&Proof::Certificate(vec![name.clone()]))
        && other.is_valid(now_ns)
    {
        return Err(invalid(format!("certificate {name:?} is already registered as credential {}", other.id)));
    }

    let replaces =
        replaces.map(|(old, overlap_s)| rotation_expiry(credentials, old, *overlap_s, now_ns)).transpose()?;
    let until_ns = if ttl_s == 0 { 0 } else { now_ns.saturating_add(ttl_s.saturating_mul(SECOND_NS)) };
    let old_id = replaces.as_ref().map(|(old, _)| old.clone());
    let next_revision = ControlRevision(state.revision().0 + 1);
    let created_rev = tenant_naming_revision(credentials, author, old_id.as_deref(), next_revision);
    let lineage = Lineage { parent: author.credential.clone(), replaces: old_id, created_rev };
    let credential =
        Credential { until_ns, since_ns: now_ns, by: author.credential.clone(), lineage, ..requested.clone() };

    // This only checks that there is room. The evictions are separate events.
    select_evictions(credentials, &credential, now_ns)?;
    Ok(Some(EventV1::Credential { credential, replaces }))
}

/// Returns the event that registers an admin token, or `None` if it has been registered before.
///
/// `author` is the author of the node that has the token in its configuration. For a node that joined, the
/// token thus descends from the join token, and is revoked with the credential that created that.
///
/// # Errors
/// Returns `forbidden` if that credential has already been revoked, unless the same is true for every
/// member. The cluster would otherwise have no way to recover from a lost admin token.
pub(super) fn add_admin_token(
    state: &ControlState,
    author: &Author,
    token_digest: &CredentialMatch,
) -> Result<Option<EventV1>, Problem> {
    let credentials = state.credentials();
    if credentials.admin_tokens().any(|registered| registered == token_digest) {
        return Ok(None);
    }

    let parent = admin_token_parent(state, author);
    if !are_all_members_orphaned(state) {
        check_not_revoked(state, parent)?;
    }

    let credential = Credential {
        id: admin_token_id(credentials.admin_tokens.len()),
        name: ADMIN_TOKEN_ID.to_owned(),
        role: Role::Root,
        tenant: String::new(),
        agents: Vec::new(),
        groups: Vec::new(),
        regions: Vec::new(),
        matcher: token_digest.clone(),
        until_ns: 0,
        since_ns: state.now_ns(),
        by: author.credential.clone(),
        lineage: Lineage { parent: parent.to_owned(), ..Lineage::default() },
    };
    Ok(Some(EventV1::Credential { credential, replaces: None }))
}

/// Returns the parent of an admin token from a node whose author is `author`.
fn admin_token_parent<'a>(state: &'a ControlState, author: &'a Author) -> &'a str {
    let credentials = state.credentials();
    let is_skipped = |id: &str| credentials.revoked(id).is_some_and(|revoked| is_routinely_revoked(revoked.role));
    state.authors().ancestry(&author.credential).find(|id| !is_skipped(id)).unwrap_or_default()
}

/// Returns `true` if every member was added with a credential that has since been revoked.
fn are_all_members_orphaned(state: &ControlState) -> bool {
    let Some(topology) = state.topology() else { return false };
    topology.active_members().all(|member| {
        let author = state.authors().author_of(&Item::Node(member.node));
        check_not_revoked(state, admin_token_parent(state, &author)).is_err()
    })
}

/// Returns `true` for the roles that trusted nodes descend from too, and that are revoked routinely: a
/// join token after its use, and an admin token when it is lost. Such a revocation must not prevent an
/// operator from recovering access through a node's configuration.
fn is_routinely_revoked(role: Role) -> bool {
    matches!(role, Role::Join | Role::Root)
}

/// Returns the id of the admin token that is registered after `earlier` others.
pub(crate) fn admin_token_id(earlier: usize) -> String {
    if earlier == 0 { ADMIN_TOKEN_ID.to_owned() } else { format!("{ADMIN_TOKEN_ID}-{}", earlier + 1) }
}

/// Returns the revision at which a tenant named a new API key, or 0 if no tenant named it. A key
/// counts as named by a tenant if it was created with a tenant-scoped credential.
///
/// This value stops a tenant from impersonating a hold's approver by creating a key with the
/// approver's name, and from joining an approver group of the cluster.
fn tenant_naming_revision(
    credentials: &Credentials,
    author: &Author,
    replaced: Option<&str>,
    revision: ControlRevision,
) -> ControlRevision {
    // A rotation keeps the key's name, so the new key inherits `created_rev`.
    let inherited = replaced
        .and_then(|replaced| credentials.get(replaced))
        .map_or(ControlRevision(0), |replaced| replaced.lineage.created_rev);
    // A caller who rotates their own key keeps the same identity.
    let is_self_rotation = replaced == Some(author.credential.as_str());
    if author.is_cluster_wide || is_self_rotation { inherited } else { revision }
}

/// Fails if a change's author was revoked after the request was authenticated. A new credential would
/// otherwise escape the cascading revocation, and any other change would go unnoticed.
pub(super) fn check_author(state: &ControlState, change: &ChangeV1) -> Result<(), Problem> {
    let is_exempt = match &change.command {
        ControlCommandV1::EndSession(_) => true,
        // `add_admin_token` has its own check.
        ControlCommandV1::AddAdminToken(_) => true,
        // A caller that has revoked itself repeats the change until it is acknowledged.
        ControlCommandV1::RevokeCredential { id, .. } => state.credentials().get(id).is_none(),
        ControlCommandV1::RemoveIssuer { name, .. } => state.issuers().get(name).is_none(),
        _ => false,
    };
    if is_exempt { Ok(()) } else { check_not_revoked(state, &change.author.credential) }
}

/// Fails with `forbidden` if a credential was revoked. An id of the form `issuer:subject` counts as
/// revoked once its issuer has been removed.
fn check_not_revoked(state: &ControlState, credential_id: &str) -> Result<(), Problem> {
    let is_revoked = match credential_id.split_once(':') {
        Some((issuer, _)) => state.issuers().get(issuer).is_none(),
        None => state.credentials().was_revoked(credential_id),
    };
    if is_revoked { Err(forbidden(format!("credential {credential_id} has been revoked"))) } else { Ok(()) }
}

/// Returns the revocation events that make room for a new credential.
pub(super) fn evictions(state: &ControlState, new: &Credential) -> Vec<EventV1> {
    let evicted = select_evictions(state.credentials(), new, state.now_ns()).unwrap_or_default();
    evicted.into_iter().map(|old| EventV1::CredentialRevoked { id: old.id.clone(), cause: None }).collect()
}

/// Returns the expired credentials to evict for `new`, earliest expiry first. Fails if the tenant
/// would exceed its maximum number or size of credentials even after all possible evictions.
fn select_evictions<'a>(
    credentials: &'a Credentials,
    new: &Credential,
    now_ns: u64,
) -> Result<Vec<&'a Credential>, Problem> {
    let count = credentials.by_tenant.len_nested(&new.tenant);
    let mut bytes = credentials.total_bytes_of(&new.tenant) + counted_bytes(new);
    let expired = || credentials.of_tenant(&new.tenant).take_while(|old| !old.is_valid(now_ns));

    let mut evicted = Vec::new();
    for old in expired().filter(|old| !is_on_cascade_path(credentials, old, new)) {
        // From the threshold on, each new credential evicts at least one expired credential.
        let is_count_satisfied = count < EVICTION_THRESHOLD || !evicted.is_empty();
        if bytes <= TENANT_BYTES_MAX && is_count_satisfied {
            break;
        }
        bytes = bytes.saturating_sub(counted_bytes(old));
        evicted.push(old);
    }
    if bytes <= TENANT_BYTES_MAX && count - evicted.len() < ControlTable::Credentials.capacity() {
        return Ok(evicted);
    }

    let advice = match expired().find(|old| is_on_cascade_path(credentials, old, new)) {
        Some(old) => format!(
            "authenticate with an unrelated credential and revoke an expired one, for example with `nethical key \
             revoke {} --keep-children`",
            old.id
        ),
        None => ControlTable::Credentials.spec().remedy.to_owned(),
    };
    Err(invalid(format!(
        "a tenant can have at most {CREDENTIALS_PER_TENANT_MAX} credentials with a total size of {TENANT_BYTES_MAX} \
         bytes; {advice}"
    )))
}

/// Returns `true` if a cascading revocation must pass through `old` once `new` exists. That is the
/// case if `old` has children or is in the middle of a chain of rotations.
fn is_on_cascade_path(credentials: &Credentials, old: &Credential, new: &Credential) -> bool {
    let is_parent = new.lineage.parent == old.id || credentials.children.contains_key(&old.id);
    let has_successor = new.lineage.replaces.as_ref() == Some(&old.id) || credentials.successors.contains_key(&old.id);
    let has_predecessor = old.lineage.replaces.as_deref().is_some_and(|id| credentials.get(id).is_some());
    is_parent || (has_predecessor && has_successor)
}

/// Returns the id and the new expiry time of a credential that is being rotated. A rotation never
/// extends the credential's lifetime.
fn rotation_expiry(
    credentials: &Credentials,
    old_id: &str,
    overlap_s: u64,
    now_ns: u64,
) -> Result<(String, u64), Problem> {
    let credential = credentials.get(old_id).ok_or_else(|| credential_not_found(old_id))?;
    if overlap_s > API_KEY_OVERLAP_S_MAX {
        return Err(invalid(format!(
            "the old key can stay valid for at most {API_KEY_OVERLAP_S_MAX} s, but the requested overlap is {overlap_s} s"
        )));
    }
    // An expiry time of 0 would mean that the credential never expires.
    let until_ns = now_ns.saturating_add(overlap_s.saturating_mul(SECOND_NS)).max(1);
    let earliest_ns = if credential.until_ns == 0 { until_ns } else { credential.until_ns.min(until_ns) };
    Ok((old_id.to_owned(), earliest_ns))
}

/// Validates the fields of a new credential. The tenant's existence is checked only if `state` is
/// given.
pub(crate) fn check_new_credential(state: Option<&ControlState>, requested: &Credential) -> Result<(), Problem> {
    check_name("the credential's name", &requested.name)?;
    // Every name that contains `:` is reserved, because callers with OIDC tokens are named
    // `issuer:name`, and a matching issuer could be registered later.
    if requested.name == ADMIN_TOKEN_ID || requested.name.contains(':') {
        return Err(invalid(format!(
            "a credential cannot be named {:?}: `admin-token` and names that contain `:` are reserved for tokens",
            requested.name
        )));
    }
    if requested.role == Role::Join {
        return check_join_token(requested);
    }
    if !requested.regions.is_empty() {
        return Err(invalid("only a join token can be limited to regions"));
    }
    check_role_scope(state, requested.role, &requested.tenant, &requested.agents)?;
    if requested.agents.len() > CREDENTIAL_AGENTS_MAX {
        return Err(invalid(format!("a credential can list at most {CREDENTIAL_AGENTS_MAX} agents or patterns")));
    }
    check_groups(Some(requested.role), &requested.groups)?;
    if let CredentialMatch::Certificate(name) = &requested.matcher {
        check_name("the certificate's name", name)?;
    }
    requested.agents.iter().try_for_each(|agent| check_name("an agent's name", agent))
}

fn check_join_token(requested: &Credential) -> Result<(), Problem> {
    let is_certificate = matches!(requested.matcher, CredentialMatch::Certificate(_));
    if is_certificate || !requested.tenant.is_empty() || !requested.agents.is_empty() || !requested.groups.is_empty() {
        return Err(invalid("a join token cannot have a tenant, agents, groups or a certificate"));
    }
    if !(1..=JOIN_REGIONS_MAX).contains(&requested.regions.len()) {
        return Err(invalid(format!("a join token must list 1 to {JOIN_REGIONS_MAX} regions")));
    }
    requested.regions.iter().try_for_each(|region| check_topology_name("region", region)).map_err(invalid)
}

/// Validates a list of approver groups. Fails if there are too many groups, if a name is invalid,
/// or if `role` is not permitted to approve actions.
pub(super) fn check_groups(role: Option<Role>, groups: &[String]) -> Result<(), Problem> {
    if let Some(role) = role.filter(|role| !role.has_permission(Permission::Approve) && !groups.is_empty()) {
        return Err(invalid(format!(
            "the role `{}` cannot approve actions, so it cannot belong to approver groups",
            role.as_str()
        )));
    }
    if groups.len() > nethical_protocol::limits::APPROVER_GROUPS_MAX {
        return Err(invalid(format!(
            "at most {} groups of approvers are \
            allowed",
            nethical_protocol::limits::APPROVER_GROUPS_MAX
        )));
    }
    groups.iter().try_for_each(|group| check_name("a group's name", group))
}

/// Checks that a role is compatible with the given tenant and agents. An empty tenant means all
/// tenants. The tenant's existence is checked only if `state` is given.
fn check_role_scope(state: Option<&ControlState>, role: Role, tenant: &str, agents: &[String]) -> Result<(), Problem> {
    let role_name = role.as_str();
    match tenant {
        _ if matches!(role, Role::Root | Role::Public | Role::Join) => {
            Err(invalid(format!("the role `{role_name}` cannot be assigned; choose another role")))
        }
        "" if role.needs_tenant() => Err(invalid(format!("a credential with the role `{role_name}` needs a tenant"))),
        tenant if role == Role::ClusterAdmin && !tenant.is_empty() => {
            Err(invalid(format!("a cluster_admin cannot be restricted to tenant {tenant:?}; use tenant_admin")))
        }
        tenant if !tenant.is_empty() && state.is_some_and(|state| state.stored_tenant(tenant).is_none()) => {
            Err(Problem::new(Code::UnknownTenant, format!("there is no tenant {tenant:?}")))
        }
        _ if role == Role::Agent && agents.is_empty() => {
            Err(invalid("a credential with the role `agent` needs the agent's name"))
        }
        _ if !role.has_permission(Permission::Decide) && !agents.is_empty() => Err(invalid(format!(
            "the role `{role_name}` cannot be restricted to specific agents; only the roles `agent` \
                and `gateway` can"
        ))),
        _ => Ok(()),
    }
}

/// Returns the event that revokes a credential, or `None` if it is already revoked.
pub(super) fn revoke(state: &ControlState, id: &str) -> Result<Option<EventV1>, Problem> {
    if state.credentials().get(id).is_some() {
        return Ok(Some(EventV1::CredentialRevoked { id: id.to_owned(), cause: None }));
    }
    if state.credentials().was_revoked(id) { Ok(None) } else { Err(credential_not_found(id)) }
}

fn credential_not_found(id: &str) -> Problem {
    let truncated: String = id.chars().take(NAME_BYTES_MAX.min(40)).collect();
    Problem::new(Code::NotFound, format!("there is no credential {truncated:?}; see `nethical key list`"))
}

#[cfg(test)]
pub(super) mod tests;
