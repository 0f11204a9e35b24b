//! Answers requests for paths and methods that do not exist, and names those that were probably
//! meant.

use nethical_protocol::api::{BodyKind, Route};
use nethical_protocol::error::{Code, Problem};
use nethical_protocol::fields::{nearest, shown};

/// The route under which such requests are admitted.
pub const ROUTE: Route = Route {
    name: "",
    tag: "",
    doc: "",
    method: "",
    path: "",
    permission: None,
    body: BodyKind::None,
    describe: |_| (),
};
/// Length beyond which a path is not a misspelling of a known one.
const PATH_BYTES_MAX: usize = 256;

/// Returns the problem of a request that none of the known routes takes.
pub fn problem(given: &str, known: &[Route]) -> Problem {
    match known.iter().any(|route| matches_route(route.path, given)) {
        true => method(given, known.iter().map(|route| (route.method, route.path))),
        false => path(given, known.iter().map(|route| route.path).filter(|_| given.len() <= PATH_BYTES_MAX)),
    }
}

/// Returns the problem of an unknown path. `known` are the paths that there are.
fn path<'p>(given: &str, known: impl Iterator<Item = &'p str>) -> Problem {
    let hint = match nearest(given.trim_end_matches('/'), known) {
        Some(near) => format!("did you mean {near}?"),
        None => "GET /openapi.json describes all paths".to_owned(),
    };
    Problem::new(Code::NotFound, format!("there is nothing at {}: {hint}", shown(given)))
}

/// Returns the problem of a path that takes other methods. `known` are all methods with their
/// paths.
fn method<'p>(given: &str, known: impl Iterator<Item = (&'p str, &'p str)>) -> Problem {
    let taken: Vec<&str> = known.filter(|(_, path)| matches_route(path, given)).map(|(method, _)| method).collect();
    Problem::new(Code::MethodNotAllowed, format!("{} takes {}", shown(given), taken.join(" and ")))
}

/// True if a path fits a route's, whose parameters are in braces.
fn matches_route(route: &str, path: &str) -> bool {
    let mut given = path.split('/');
    let fits = route.split('/').all(|part| match given.next() {
        Some(given) => (part.starts_with('{') && !given.is_empty()) || part == given,
        None => false,
    });
    fits && (given.next().is_none() || route.contains("{*"))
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
    fn what_was_meant_is_named() {
        let lost = |given: &str| path(given, KNOWN.into_iter().map(|(_, path)| path)).detail;
        assert_eq!(lost("/v1/decision"), "there is nothing at /v1/decision: did you mean /v1/decisions?");
        assert_eq!(lost("/v1/decisions/"), "there is nothing at /v1/decisions/: did you mean /v1/decisions?");
        assert!(lost("/index.php").ends_with("GET /openapi.json describes all paths"));
        for (given, taken) in [
            ("/v1/decisions", "POST"),
            ("/v1/limits", "GET and PUT"),
            ("/v1/approvals/3.1.4/deny", "POST"),
            ("/log/3/tile/0/x001", "GET"),
        ] {
            assert_eq!(method(given, KNOWN.into_iter()).detail, format!("{given} takes {taken}"));
        }
    }
}
