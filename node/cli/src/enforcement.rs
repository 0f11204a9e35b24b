//! The enforcement points, which request decisions for the actions of local agents and enforce
//! them: `nethical hook` for coding agents, and `nethical guard`, a proxy for MCP servers.

use nethical_protocol::control::KEY_PREFIX;

pub(crate) mod guard;
pub mod hook;

/// Returns the value of `$HOME`, followed by its real path if that differs. An agent can use either
/// path, and its working directory usually has the real one.
pub fn home_directories() -> Vec<String> {
    let Ok(home) = std::env::var("HOME") else { return Vec::new() };
    let real = std::fs::canonicalize(&home).ok().and_then(|real| real.into_os_string().into_string().ok());
    let real = real.filter(|real| *real != home);
    std::iter::once(home).chain(real).collect()
}

/// Tells the user how to approve the call that `summary` describes, for an agent that cannot wait for an approval.
/// `is_grantable` is `true` if the approval can be remembered.
pub fn approval_instructions(summary: &str, command: &str, is_grantable: bool) -> String {
    let always_hint = if is_grantable { " Add --always to allow it in future too." } else { "" };
    format!(
        "Nethical needs approval for \"{summary}\". Run `{command}` in a separate terminal, and then tell the agent to \
         retry.{always_hint}"
    )
}

/// Appends [`approval_instructions`] to the denial that the model reads.
pub fn with_instructions(denial: &str, instructions: &str) -> String {
    format!("{denial} You cannot approve it yourself. Tell the user: {instructions}")
}

/// Returns `true` if `token` has the form of an API key or a JWT. Any other text may be the admin
/// token, which an agent must not have.
fn is_key_or_jwt(token: &str) -> bool {
    let token = token.trim();
    token.starts_with(KEY_PREFIX) || (token.starts_with("ey") && token.matches('.').count() == 2)
}
