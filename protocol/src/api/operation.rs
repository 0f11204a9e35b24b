//! Declares the operations of the HTTP API. Each one is declared once, with `operations!`. The
//! router, authorization, the OpenAPI document, the reference page and the command line's client
//! all follow from that declaration.
//!
//! ```text
//! /// Remove a limit.
//! RemoveLimit: DELETE "/v1/limits/{tenant}/{id}" (tenant: String, id: String) -> ControlAck,
//!     Manage in (tenant), pending if ControlAck::is_pending;
//! ```
//!
//! This declares the struct `RemoveLimit { tenant, id }`. A declaration may go on with
//! `query: Type,` and `body: Kind Type,` after the path's parameters, which become fields too.
//! The kinds of bodies are those of [`BodyKind`].
//!
//! The permission is a [`Permission`] and one of these scopes. Without it, a declaration does not compile.
//!
//! | Scope | The caller needs the verb |
//! |---|---|
//! | `cluster` | for all tenants |
//! | `(field)` | in the tenant that this field names; see [`TenantScope`] |
//! | `[field]` | in the tenant of the audit record whose id is in this field |
//! | `any` | in any tenant. The answer is the same for all, or the handler narrows it |
//!
//! `Open in any` needs no credential.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::openapi::Description;
use crate::control::caller::{Caller, Permission};
use crate::error::{Code, Problem};
use crate::fields::malformed;
use crate::ids::DecisionId;
use crate::limits::NAME_BYTES_MAX;

/// Method, path and permission of an operation, and what documents it.
#[derive(Debug, Clone, Copy)]
pub struct Route {
    /// Name of the operation, such as `RemoveLimit`.
    pub name: &'static str,
    /// Section of the reference page.
    pub tag: &'static str,
    /// A summary, and optionally a description after an empty line.
    pub doc: &'static str,
    /// HTTP method.
    pub method: &'static str,
    /// Path, with parameters in braces.
    pub path: &'static str,
    /// Verb that a caller's role must have. `None` if the operation is open to everybody.
    pub permission: Option<Permission>,
    /// The kind of its body.
    pub body: BodyKind,
    /// Describes its parameters, body and responses.
    pub describe: fn(&mut Description),
}

impl Route {
    /// Generates the description of its parameters, body and responses.
    pub fn description(&self) -> Description {
        let mut description = Description::default();
        (self.describe)(&mut description);
        description
    }
}

/// The body that a route accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    /// No body. A change refuses one, and a `GET` ignores it.
    None,
    /// JSON.
    Json,
    /// JSON. An absent body stands for `{}`.
    OptionalJson,
    /// The text of a policy bundle, up to [`crate::limits::POLICY_BYTES_MAX`].
    Text,
    /// One gRPC message.
    Grpc,
}

/// The parts of an HTTP request that differ between two calls of an operation.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestParts {
    /// Values of the path's parameters, in order, without percent-encoding.
    pub path: Vec<String>,
    /// The query string, percent-encoded, without `?`.
    pub query: String,
    /// The body; empty for none.
    pub body: String,
}

/// A typed request. The `operations!` macro implements this trait.
pub trait Operation: std::fmt::Debug + Send + Sized + 'static {
    /// The operation's route.
    const ROUTE: Route;
    /// Body of a successful response.
    type Response: Serialize + DeserializeOwned + Send + 'static;

    /// Reads the operation from a request.
    ///
    /// # Errors
    /// `malformed-request` or `too-large`, with the name of the offending part.
    fn decode(parts: RequestParts) -> Result<Self, Problem>;

    /// Writes the operation as a request.
    fn encode(&self) -> RequestParts;

    /// Checks the caller's permission, and narrows a query without a tenant to the caller's own.
    /// Returns the id of an audit record if the caller must also belong to that record's tenant.
    ///
    /// # Errors
    /// `forbidden`, or `unauthenticated` for a caller without a credential.
    fn authorize(&mut self, caller: &Caller) -> Result<Option<DecisionId>, Problem>;

    /// HTTP status of a successful response.
    fn status(response: &Self::Response) -> u16;
}

/// Does something for each declared operation; see [`super::visit_operations`].
pub trait Visitor {
    /// Visits one operation.
    fn visit<O: Operation>(&mut self);
}

/// A field of a request that names the tenant in which the request acts.
pub trait TenantScope {
    /// Fails unless the caller has the verb in this tenant.
    ///
    /// # Errors
    /// `forbidden`.
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem>;
}

/// An empty name stands for all tenants.
impl TenantScope for String {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        caller.check_in(permission, Some(self.as_str()).filter(|tenant| !tenant.is_empty()))
    }
}

/// `None` stands for everything that the caller may see, and becomes the caller's own tenant.
impl TenantScope for Option<String> {
    fn authorize(&mut self, caller: &Caller, permission: Permission) -> Result<(), Problem> {
        *self = caller.narrowed(permission, self.take())?;
        Ok(())
    }
}

/// Refuses a name that is empty or longer than [`NAME_BYTES_MAX`].
///
/// # Errors
/// `malformed-request` or `too-large`.
pub fn check_name(what: &str, name: &str) -> Result<(), Problem> {
    if name.is_empty() {
        return Err(Problem::new(Code::MalformedRequest, format!("{what} is empty")));
    }
    check_bytes(what, name, NAME_BYTES_MAX)
}

/// Refuses a text that is too long.
///
/// # Errors
/// `too-large`.
pub fn check_bytes(what: &str, text: &str, bytes_max: usize) -> Result<(), Problem> {
    if text.len() <= bytes_max {
        return Ok(());
    }
    let detail = format!("{what} has {} bytes; at most {bytes_max} are accepted", text.len());
    Err(Problem::new(Code::TooLarge, detail))
}

/// Parses a parameter of a path.
///
/// # Errors
/// `malformed-request` or `too-large`.
pub fn decode_parameter<T: std::str::FromStr<Err: std::fmt::Display>>(name: &str, text: &str) -> Result<T, Problem> {
    check_name(name, text)?;
    text.parse().map_err(|error| Problem::new(Code::MalformedRequest, format!("{name} in the path: {error}")))
}

/// Parses a query string.
///
/// # Errors
/// `malformed-request`.
pub fn decode_query<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    let parser = serde_urlencoded::Deserializer::new(form_urlencoded::parse(query.as_bytes()));
    let refuse = |error| Problem::new(Code::MalformedRequest, format!("in the query: {error}"));
    serde_path_to_error::deserialize(parser).map_err(refuse)
}

/// Parses a body.
///
/// # Errors
/// `malformed-request`.
pub fn decode_body<T: DeserializeOwned>(kind: BodyKind, body: String) -> Result<T, Problem> {
    let decoded = match kind {
        BodyKind::Text => serde_json::from_value(body.into()),
        BodyKind::OptionalJson if body.trim().is_empty() => serde_json::from_str("{}"),
        _ => serde_json::from_str(&body).or_else(|error| {
            serde_json::from_str(&body).map(with_integers).and_then(serde_json::from_value).map_err(|_| error)
        }),
    };
    decoded.map_err(|error| malformed("", &error))
}

pub(super) fn encode_body(kind: BodyKind, body: &impl Serialize) -> String {
    let json = serde_json::to_string(body).expect("requests are plain data");
    if kind == BodyKind::Text { serde_json::from_str(&json).expect("a text body is a string") } else { json }
}

/// Rewrites numbers such as `60.0` as the integers that they are by JSON Schema.
pub(super) fn with_integers(value: serde_json::Value) -> serde_json::Value {
    use serde_json::Value;
    match value {
        Value::Number(number) => {
            let integer = number.to_string().strip_suffix(".0").and_then(|digits| digits.parse::<u64>().ok());
            integer.map_or(Value::Number(number), Value::from)
        }
        Value::Array(items) => items.into_iter().map(with_integers).collect(),
        Value::Object(fields) => fields.into_iter().map(|(name, value)| (name, with_integers(value))).collect(),
        other => other,
    }
}

/// Turns a verb's name, or `Open`, into the value of [`Route::permission`].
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

/// Declares operations under one tag, as the documentation of this module describes, and a function
/// `visit` that shows them to a [`Visitor`].
macro_rules! operations {
    ($tag:literal; $(
        $(#[doc = $doc:literal])+
        $name:ident: $method:ident $path:literal $(($($parameter:ident: $parameter_type:ty),+))?
        $(query: $query:ty,)? $(body: $kind:ident $body:ty,)? -> $response:ty,
        $permission:ident in $scope:tt $(, status $status:literal)? $(, pending if $is_pending:expr)?;
    )+) => {
        $(
            $(#[doc = $doc])+
            #[derive(Debug, Clone)]
            pub struct $name {
                $($(
                    /// A parameter of the path.
                    pub $parameter: $parameter_type,
                )+)?
                $(
                    /// The parameters of the query string.
                    pub query: $query,
                )?
                $(
                    /// The body.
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
                        describe: |description| {
                            $($(description.path::<$parameter_type>(stringify!($parameter));)+)?
                            $(description.query::<$query>();)?
                            $(description.body::<$body>();)?
                            description.json::<$response>(STATUS, "Success.");
                            $(
                                let _: fn(&$response) -> bool = $is_pending;
                                description.json::<$response>(202, "Pending: the response says what is still awaited.");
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
