//! The `operations!` macro, which declares the operations of the HTTP API.
//!
//! Each operation is declared once. The router, the authorization check, the OpenAPI document, the
//! reference page and the command-line client are all derived from that declaration.
//!
//! ```text
//! /// Remove a limit.
//! RemoveLimit: DELETE "/v1/limits/{tenant}/{id}" (tenant: String, id: String) -> ControlAck,
//!     Manage in (tenant), pending if ControlAck::is_pending;
//! ```
//!
//! This example declares the struct `RemoveLimit { tenant, id }`. The path parameters may be
//! followed by `query: Type,` and `body: Kind Type,`, which also become fields of the struct.
//! `Kind` is a variant of [`BodyKind`].
//!
//! Every declaration must specify a [`Permission`] and one of the following scopes, or it does not
//! compile.
//!
//! | Scope | Where the caller needs the permission |
//! |---|---|
//! | `cluster` | In all tenants. |
//! | `(field)` | In the tenant named by this field; see [`TenantScope`]. |
//! | `[field]` | In the tenant of the audit record whose id is in this field. |
//! | `any` | In any tenant. Either all callers get the same response, or the handler filters it. |
//!
//! An operation declared as `Open in any` requires no credential.
//!
//! By default, a node executes an operation only after it has caught up with the control group. An
//! operation that must work without that group ends with `, served in Outage` or
//! `, served in Recovery`; see [`Availability`].

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::openapi::Description;
use crate::control::caller::{Caller, Permission};
use crate::error::{Code, Problem};
use crate::fields::malformed;
use crate::ids::DecisionId;
use crate::limits::NAME_BYTES_MAX;

/// The HTTP method, path, required permission and documentation of an operation.
#[derive(Debug, Clone, Copy)]
pub struct Route {
    /// Name of the operation, such as `RemoveLimit`.
    pub name: &'static str,
    /// The section of the reference page that lists the operation.
    pub tag: &'static str,
    /// A summary, optionally followed by an empty line and a description.
    pub doc: &'static str,
    /// HTTP method.
    pub method: &'static str,
    /// Path, with parameters in braces.
    pub path: &'static str,
    /// The permission that the caller's role must have. `None` if the operation requires no
    /// credential.
    pub permission: Option<Permission>,
    /// The kind of request body.
    pub body: BodyKind,
    /// Whether the route works while the control group has no quorum.
    pub availability: Availability,
    /// Adds the operation's parameters, body and responses to an OpenAPI description.
    pub describe: fn(&mut Description),
}

impl Route {
    /// Generates the OpenAPI description of the operation's parameters, body and responses.
    pub fn description(&self) -> Description {
        let mut description = Description::default();
        (self.describe)(&mut description);
        description
    }
}

/// The name of the HTTP header that marks a response as possibly stale. Its value is `true`.
pub const STALE_HEADER: &str = "nethical-stale";

/// What a node does with an operation if it cannot catch up with the control group. A response that it
/// sends nevertheless has the header [`STALE_HEADER`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    /// The operation fails with `no-quorum`.
    Quorum,
    /// The node uses its last known control state, so that the partitions that still make decisions can be
    /// inspected and stopped. The operation fails with `no-quorum` if the node has had no control state
    /// since it started, or if it can no longer verify the caller's credential.
    Outage,
    /// The node always executes the operation, which is needed to diagnose or end an outage. It accepts
    /// the last known admin keys, or any last known credential if the operation is public.
    Recovery,
    /// The route is not an operation, and passes no read barrier itself. Decisions are protected by the
    /// revocation bound, and streams read the control state by calling operations.
    NoBarrier,
}

/// The kind of request body that a route accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    /// No body. A `GET` ignores any body that is sent, and other methods reject it.
    None,
    /// A required JSON body.
    Json,
    /// An optional JSON body. A missing body is treated as `{}`.
    OptionalJson,
    /// The text of a policy bundle, up to [`crate::limits::POLICY_BYTES_MAX`] bytes.
    Text,
    /// One gRPC message.
    Grpc,
}

/// The parts of an HTTP request that vary between calls of the same operation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestParts {
    /// The values of the path parameters, in order and without percent-encoding.
    pub path: Vec<String>,
    /// The query string, percent-encoded, without `?`.
    pub query: String,
    /// The request body. Empty if there is no body.
    pub body: String,
}

/// A typed request. The `operations!` macro implements this trait.
pub trait Operation: std::fmt::Debug + Send + Sized + 'static {
    /// The operation's route.
    const ROUTE: Route;
    /// Body of a successful response.
    type Response: Serialize + DeserializeOwned + Send + 'static;

    /// Parses the operation from the parts of an HTTP request.
    ///
    /// # Errors
    /// Returns `malformed-request` or `too-large`, naming the invalid part.
    fn decode(parts: RequestParts) -> Result<Self, Problem>;

    /// Serializes the operation into the parts of an HTTP request.
    fn encode(&self) -> RequestParts;

    /// Checks the caller's permission. If the request is a query that names no tenant, also
    /// restricts the query to the caller's tenant.
    ///
    /// If the operation concerns one audit record, returns that record's id. This method does not
    /// check access to the record's tenant, so the calling code must do that.
    ///
    /// # Errors
    /// Returns `forbidden` if the caller lacks the permission, or `unauthenticated` if the caller
    /// has no credential.
    fn authorize(&mut self, caller: &Caller) -> Result<Option<DecisionId>, Problem>;

    /// Returns the HTTP status code for a successful response.
    fn status(response: &Self::Response) -> u16;
}

/// A visitor over all declared operations; see [`super::visit_operations`].
pub trait Visitor {
    /// Visits one operation.
    fn visit<O: Operation>(&mut self);
}

/// A request field that identifies the tenant that the request applies to.
pub trait TenantScope {
    /// Checks that the caller has `permission` in this tenant.
    ///
    /// # Errors
    /// Returns `forbidden` if the caller lacks the permission.
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem>;
}

/// An empty name means all tenants.
impl TenantScope for String {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        caller.check_in(permission, Some(self.as_str()).filter(|tenant| !tenant.is_empty()))
    }
}

/// `None` means all tenants that the caller may access. If the caller is restricted to one tenant,
/// `None` is replaced with that tenant.
impl TenantScope for Option<String> {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        *self = caller.resolve_tenant(permission, self.take())?;
        Ok(())
    }
}

/// Validates the length of a name. `label` identifies the field in the error message.
///
/// # Errors
/// Returns `malformed-request` if the name is empty, or `too-large` if it is longer than
/// [`NAME_BYTES_MAX`].
pub fn check_name(label: &str, name: &str) -> Result<(), Problem> {
    if name.is_empty() {
        return Err(Problem::new(Code::MalformedRequest, format!("{label} is empty")));
    }
    check_bytes(label, name, NAME_BYTES_MAX)
}

/// Validates the length of a string. `label` identifies the field in the error message.
///
/// # Errors
/// Returns `too-large` if the string is longer than `bytes_max` bytes.
pub fn check_bytes(label: &str, text: &str, bytes_max: usize) -> Result<(), Problem> {
    if text.len() <= bytes_max {
        return Ok(());
    }
    let detail = format!("{label} has {} bytes; at most {bytes_max} are accepted", text.len());
    Err(Problem::new(Code::TooLarge, detail))
}

/// Parses a path parameter.
///
/// # Errors
/// Returns `malformed-request` if the value is empty or invalid, or `too-large` if it is too long.
pub fn decode_parameter<T: std::str::FromStr<Err: std::fmt::Display>>(name: &str, text: &str) -> Result<T, Problem> {
    check_name(name, text)?;
    text.parse().map_err(|error| Problem::new(Code::MalformedRequest, format!("{name} in the path: {error}")))
}

/// Parses a query string.
///
/// # Errors
/// Returns `malformed-request` if the query string is invalid.
pub fn decode_query<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    let parser = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
    let invalid = |error| Problem::new(Code::MalformedRequest, format!("in the query: {error}"));
    serde_path_to_error::deserialize(parser).map_err(invalid)
}

/// Parses a request body.
///
/// # Errors
/// Returns `malformed-request` if the body is invalid.
pub fn decode_body<T: DeserializeOwned>(kind: BodyKind, body: String) -> Result<T, Problem> {
    // Always deserialize from text, because `from_value` would compile a second deserializer for each type.
    let decoded = match kind {
        // The body is plain text, so encode it as a JSON string first.
        BodyKind::Text => serde_json::from_str(&serde_json::Value::String(body).to_string()),
        BodyKind::OptionalJson if body.trim().is_empty() => serde_json::from_str("{}"),
        _ => serde_json::from_str(&body).or_else(|error| {
            // Retry with numbers such as `60.0` as integers. If that fails too, report the first
            // error, whose position refers to the caller's text.
            let normalized = serde_json::from_str(&body).map(normalize_integers);
            normalized.and_then(|value| serde_json::from_str(&value.to_string())).map_err(|_| error)
        }),
    };
    decoded.map_err(|error| malformed("", &error))
}

pub(super) fn encode_body(kind: BodyKind, body: &impl Serialize) -> String {
    let json = serde_json::to_string(body).expect("requests are plain data");
    if kind == BodyKind::Text { serde_json::from_str(&json).expect("a text body is a string") } else { json }
}

/// Converts numbers such as `60.0` to integers, because JSON Schema treats them as integers.
pub(super) fn normalize_integers(value: serde_json::Value) -> serde_json::Value {
    use serde_json::Value;
    match value {
        Value::Number(number) => {
            let integer = number.to_string().strip_suffix(".0").and_then(|digits| digits.parse::<u64>().ok());
            integer.map_or(Value::Number(number), Value::from)
        }
        Value::Array(items) => items.into_iter().map(normalize_integers).collect(),
        Value::Object(fields) => fields.into_iter().map(|(name, value)| (name, normalize_integers(value))).collect(),
        other => other,
    }
}

/// Converts the name of a permission, or `Open`, into a value for [`Route::permission`].
#[macro_export]
macro_rules! permission {
    (Open) => {
        None
    };
    ($permission:ident) => {
        Some($crate::control::caller::Permission::$permission)
    };
}

/// Expands to the body of [`Operation::authorize`] for one scope.
macro_rules! authorize {
    ($operation:ident $caller:ident $permission:ident cluster) => {
        $caller.check_in($permission, None).map(|()| None)
    };
    ($operation:ident $caller:ident $permission:ident any) => {
        $caller.check($permission).map(|()| None)
    };
    ($operation:ident $caller:ident $permission:ident ($($field:tt)+)) => {
        $crate::api::TenantScope::authorize(&mut $operation.$($field)+, $caller, $permission).map(|()| None)
    };
    ($operation:ident $caller:ident $permission:ident [$field:ident]) => {
        $caller.check($permission).map(|()| Some($operation.$field))
    };
}

/// Declares a set of operations that share one OpenAPI tag, using the syntax described in the
/// module documentation. Also generates a function `visit` that passes each operation to a
/// [`Visitor`].
macro_rules! operations {
    ($tag:literal; $(
        $(#[doc = $doc:literal])+
        $name:ident: $method:ident $path:literal $(($($parameter:ident: $parameter_type:ty),+))?
        $(query: $query:ty,)? $(body: $kind:ident $body:ty,)? -> $response:ty,
        $permission:ident in $scope:tt $(, status $status:literal)? $(, pending if $is_pending:expr)?
        $(, served in $availability:ident)?;
    )+) => {
        $(
            $(#[doc = $doc])+
            #[derive(Debug, Clone)]
            pub struct $name {
                $($(
                    /// A path parameter.
                    pub $parameter: $parameter_type,
                )+)?
                $(
                    /// The query parameters.
                    pub query: $query,
                )?
                $(
                    /// The request body.
                    pub body: $body,
                )?
            }

            #[allow(unused_mut, unused_variables, unused_imports, reason = "not every operation has every part")]
            const _: () = {
                use $crate::api::operation::*;
                use $crate::error::Problem;

                const STATUS: u16 = [$($status,)? 200][0];

                impl Operation for $name {
                    const ROUTE: Route = Route {
                        name: stringify!($name),
                        tag: $tag,
                        doc: concat!($($doc, "\n"),+),
                        method: stringify!($method),
                        path: $path,
                        permission: $crate::permission!($permission),
                        body: [$(BodyKind::$kind,)? BodyKind::None][0],
                        availability: [$(Availability::$availability,)? Availability::Quorum][0],
                        describe: |description| {
                            $($(description.path::<$parameter_type>(stringify!($parameter));)+)?
                            $(description.query::<$query>();)?
                            $(description.body::<$body>();)?
                            description.json::<$response>(STATUS, "Success.");
                            $(
                                let _: fn(&$response) -> bool = $is_pending;
                                description.json::<$response>(202, "Accepted, but not complete yet.");
                            )?
                        },
                    };
                    type Response = $response;

                    fn decode(parts: RequestParts) -> Result<Self, Problem> {
                        let mut path = parts.path.iter().map(String::as_str);
                        Ok(Self {
                            $($($parameter: decode_parameter(stringify!($parameter), path.next().unwrap_or_default())?,)+)?
                            $(query: decode_query::<$query>(&parts.query)?,)?
                            $(body: decode_body(BodyKind::$kind, parts.body)?,)?
                        })
                    }

                    fn encode(&self) -> RequestParts {
                        let mut parts = RequestParts::default();
                        $($(parts.path.push(self.$parameter.to_string());)+)?
                        $(parts.query += &serde_urlencoded::to_string::<&$query>(&self.query).expect("queries are flat");)?
                        $(parts.body += &encode_body(BodyKind::$kind, &self.body);)?
                        parts
                    }

                    fn authorize(
                        &mut self,
                        caller: &$crate::control::caller::Caller,
                    ) -> Result<Option<$crate::ids::DecisionId>, Problem> {
                        let Some(permission) = Self::ROUTE.permission else { return Ok(None) };
                        authorize!(self caller permission $scope)
                    }

                    fn status(response: &$response) -> u16 {
                        $(
                            let is_pending: fn(&$response) -> bool = $is_pending;
                            if is_pending(response) {
                                return 202;
                            }
                        )?
                        STATUS
                    }
                }
            };
        )+

        pub(super) fn visit(visitor: &mut impl $crate::api::Visitor) {
            $(visitor.visit::<$name>();)+
        }
    };
}
