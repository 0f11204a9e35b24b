//! Builds the errors for unknown paths and unsupported methods, with a suggestion of what the
//! client probably meant.

use nethical_protocol::api::{Availability, BodyKind, Route};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{closest_match, truncate_for_error};

/// A placeholder route for requests that match no real route, so that admission control also
/// applies to them.
pub const ROUTE: Route = Route {
    name: "",
    tag: "",
    doc: "",
    method: "",
    path: "",
    permission: None,
    body: BodyKind::None,
    availability: Availability::NoBarrier,
    describe: |_| (),
};
/// Maximum length of a path for which a correction is suggested. A longer path cannot be a
/// misspelling of a known one.
const PATH_BYTES_MAX: usize = 256;

/// Returns the error for a request that matches none of the `known` routes.
pub fn problem(request_path: &str, known: &[Route]) -> Problem {
    if known.iter().any(|route| matches_route(route.path, request_path)) {
        return method_not_allowed(request_path, known.iter().map(|route| (route.method, route.path)));
    }
    let suggestions = known.iter().map(|route| route.path).filter(|_| request_path.len() <= PATH_BYTES_MAX);
    unknown_path(request_path, suggestions)
}

/// Returns the `not-found` error for an unknown path. It suggests the closest of the `known` paths,
/// if one is similar.
fn unknown_path<'p>(request_path: &str, known: impl Iterator<Item = &'p str>) -> Problem {
    let hint = match closest_match(request_path.trim_end_matches('/'), known) {
        Some(suggestion) => format!("did you mean {suggestion}?"),
        None => "see GET /openapi.json for all paths".to_owned(),
    };
    Problem::new(Code::NotFound, format!("path {} does not exist: {hint}", truncate_for_error(request_path)))
}

/// Returns the `method-not-allowed` error, which lists the methods that the path supports. `known`
/// contains the method and path of every route.
fn method_not_allowed<'p>(request_path: &str, known: impl Iterator<Item = (&'p str, &'p str)>) -> Problem {
    let supported: Vec<&str> =
        known.filter(|(_, path)| matches_route(path, request_path)).map(|(method, _)| method).collect();
    Problem::new(
        Code::MethodNotAllowed,
        format!("{} only supports {}", truncate_for_error(request_path), supported.join(" and ")),
    )
}

/// Returns `true` if `path` matches the pattern `route`, in which parameters are written in braces.
fn matches_route(route: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let is_match = route.split('/').all(|part| match segments.next() {
        Some(segment) => (part.starts_with('{') && !segment.is_empty()) || part == segment,
        None => false,
    });
    // Only a catch-all parameter matches further segments.
    is_match && (segments.next().is_none() || route.contains("{*"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [(&str, &str); 5] = [
        ("GET", "/v1/limits"),
        ("PUT", "/v1/limits"),
        ("POST", "/v1/decisions"),
        ("POST", "/v1/approvals/{decision_id}/deny"),
        ("GET", "/log/{partition}/tile/{*path}"),
    ];

    #[test]
    fn errors_suggest_the_closest_path_or_the_supported_methods() {
        let lost = |provided: &str| unknown_path(provided, KNOWN.into_iter().map(|(_, path)| path)).detail;
        assert_eq!(lost("/v1/decision"), "path /v1/decision does not exist: did you mean /v1/decisions?");
        assert_eq!(lost("/v1/decisions/"), "path /v1/decisions/ does not exist: did you mean /v1/decisions?");
        assert!(lost("/index.php").ends_with("see GET /openapi.json for all paths"));
        for (provided, supported) in [
            ("/v1/decisions", "POST"),
            ("/v1/limits", "GET and PUT"),
            ("/v1/approvals/3.1.4/deny", "POST"),
            ("/log/3/tile/0/x001", "GET"),
        ] {
            assert_eq!(
                method_not_allowed(provided, KNOWN.into_iter()).detail,
                format!("{provided} only supports {supported}")
            );
        }
    }
}
