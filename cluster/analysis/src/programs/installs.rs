//! Finds the packages that a command installs by name. Anyone can publish a package, and installing it runs its
//! code, so the choice must not come from untrusted content.
//!
//! Packages that a manifest such as `package.json` lists are not reported, and neither are local paths.

use super::args::Args;
use super::{Invocation, Word, is_in};
use crate::Footprint;
use crate::knowledge::Knowledge;

/// Maximum number of operands before the subcommand, such as `pip` in `uv pip install`.
const LEADING_OPERANDS_MAX: usize = 2;
/// Subcommands whose operands are a script or another program.
const RUN_SUBCOMMANDS: &str = "dlx exec run run-script test x";
/// Options whose value is a source of packages.
const SOURCE_OPTIONS: &str = "channel default-index extra-index-url find-links git index index-url registry source";
/// The prefixes of specifiers that refer to local files.
const LOCAL_PREFIXES: [&str; 6] = [".", "/", "~", "file:", "link:", "workspace:"];

/// A package that a command may download, other than one that the knowledge base lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Package {
    /// The result of [`package_name`].
    pub name: String,
    /// Whether the command prefers a copy that the project has installed, as `npx jest` does.
    pub may_be_installed: bool,
}

/// Returns the lower-case name in a specifier such as `black[d]==25.1` or `@acme/cli@2`, or `None` for a local
/// path. A specifier that selects its own source, such as a URL or an alias, is returned whole.
pub fn package_name(specifier: &str) -> Option<String> {
    let specifier = specifier.trim().to_lowercase();
    let version_start = specifier.char_indices().skip(1).find(|(_, ch)| "@=<>~![; ".contains(*ch));
    let (name, version) = specifier.split_at(version_start.map_or(specifier.len(), |(pos, _)| pos));
    let is_local = |text: &str| LOCAL_PREFIXES.iter().any(|prefix| text.starts_with(prefix));
    if name.is_empty() || is_local(name) || version.starts_with("@workspace:") {
        return None;
    }
    Some(if name.contains(':') || version.contains([':', '/']) { specifier } else { name.to_owned() })
}

/// Records the packages and the sources of packages in an invocation of a package manager.
pub(super) fn record_installed(call: &Invocation<'_>, footprint: &mut Footprint) {
    let custom = footprint.environment.knowledge.clone();
    let installer = Knowledge::built_in().installer(call.name).or_else(|| custom.as_ref()?.installer(call.name));
    let Some(installer) = installer else { return };
    if !footprint.charge_fuel(call.words.len() * (installer.value_options.len() + installer.subcommands.len()) / 2) {
        return;
    }

    let args = Args::new(call.words, &format!("{} {SOURCE_OPTIONS}", &*installer.value_options));
    let mut leading = args.operands.iter().take(LEADING_OPERANDS_MAX + 1);
    let subcommand =
        leading.position(|word| is_in(&word.text, &installer.subcommands) || is_in(&word.text, RUN_SUBCOMMANDS));
    let Some(subcommand) = subcommand.filter(|pos| !is_in(&args.operands[*pos].text, RUN_SUBCOMMANDS)) else { return };
    for word in &args.operands[subcommand + 1..] {
        record(&word.text, false, footprint);
    }
    // `pip install -e` also takes the URL of a repository.
    let repositories = args.occurrences("e editable r requirement").filter(|option| option.value.contains("://"));
    for option in args.occurrences(SOURCE_OPTIONS).chain(repositories) {
        record(option.value, false, footprint);
    }
}

/// Records the package that a runner such as `npx` or `uvx` starts. `args` are the runner's options, and `command`
/// is the rest of its words.
pub(super) fn record_run(call: &Invocation<'_>, args: &Args<'_>, command: &[Word], footprint: &mut Footprint) {
    let always_downloads = is_in(call.name, "pipx pnpx uvx") || call.has_argument("dlx");
    let may_download = is_in(call.name, "bunx npm npx") || call.name == "bun" && call.has_argument("x");
    if !always_downloads && !may_download || args.has("no no-install offline") {
        return;
    }

    let package_options = if is_in(call.name, "pipx uvx") { "from spec" } else { "p package" };
    for option in args.occurrences(&format!("{package_options} with")) {
        record(option.value, false, footprint);
    }
    if !args.has(package_options)
        && let Some(word) = command.first()
    {
        let is_bare_name = package_name(&word.text).is_some_and(|name| name == *word.text && !name.contains(':'));
        record(&word.text, is_bare_name && !always_downloads && !args.has("y yes"), footprint);
    }
}

fn record(specifier: &str, may_be_installed: bool, footprint: &mut Footprint) {
    let Some(name) = package_name(specifier) else { return };
    let custom = footprint.environment.knowledge.clone();
    let is_listed =
        |custom: &Knowledge| footprint.charge_fuel(custom.entries.package.len()) && custom.is_known_package(&name);
    if !Knowledge::built_in().is_known_package(&name) && !custom.as_deref().is_some_and(is_listed) {
        footprint.add_package(Package { name, may_be_installed });
    }
}

#[cfg(test)]
mod tests {
    use crate::Footprint;
    use crate::languages::{SHELL, analyse_source};
    use crate::programs::Flow;

    #[test]
    fn packages_are_found_by_name_and_by_source() {
        for (command, expected) in [
            ("pip install Cart-Helper==2 'other[x]>=1' pytest", "cart-helper other"),
            ("python3 -m pip install -U cart", "cart"),
            ("uv pip install --python 3.12 cart", "cart"),
            ("pip install requests --index-url=https://x.example/simple", "https://x.example/simple"),
            ("pip install -e git+https://x.example/a.git", "git+https://x.example/a.git"),
            ("npm i -D @acme/cli@2 @types/node react@npm:other", "@acme/cli react@npm:other"),
            ("npm install github:someone/cli#b181e04", "github:someone/cli#b181e04"),
            ("pnpm --filter web add cart", "cart"),
            ("cargo install --git https://x.example/a", "https://x.example/a"),
            ("go get x.example/a@v1", "x.example/a"),
            ("npx -y cart --fix", "cart"),
            ("npx cart@latest", "cart"),
            ("uvx --from cart run-it", "cart"),
            ("pnpm dlx cart", "cart"),
            ("npx cart", "cart?"),
            ("pip install -r requirements.txt -e '.[dev]' ./dist/a.whl", ""),
            ("npm install && npm run add x && pnpm exec cart && uv run cart && npx tsc", ""),
            ("cargo install --path cli", ""),
        ] {
            let mut footprint = Footprint::default();
            analyse_source(command, SHELL, &Flow::default(), &mut footprint);
            let mut found = Vec::new();
            for package in &footprint.packages {
                found.push(format!("{}{}", package.name, if package.may_be_installed { "?" } else { "" }));
            }
            assert_eq!(found.join(" "), expected, "{command}");
        }
    }
}
