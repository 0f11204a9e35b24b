//! Finds the packages that a command installs by name. Anyone can publish a package, and installing it runs its
//! code, so the choice must not come from untrusted content.
//!
//! Packages that a manifest such as `package.json` lists are not reported, and neither are local paths.

use super::args::Args;
use super::{Invocation, Word, is_in};
use crate::Footprint;
use crate::footprint::Package;
use crate::knowledge::Knowledge;

/// Maximum number of operands before the subcommand, such as `pip` in `uv pip install`.
const LEADING_OPERANDS_MAX: usize = 2;
/// Subcommands whose operands are a script or another program.
const RUN_SUBCOMMANDS: &str = "dlx exec run run-script test x";
/// Subcommands whose own `install` fetches an interpreter or a browser, as in `uv python install 3.12`.
const OTHER_INSTALLERS: &str = "cypress playwright python";
/// The endings of the names of package files.
const FILE_SUFFIXES: [&str; 4] = [".gem", ".tar.gz", ".tgz", ".whl"];
/// Options whose value is a source of packages.
const SOURCE_OPTIONS: &str = "channel default-index extra-index-url find-links git index index-url registry source";
/// Environment variables whose value is a source of packages.
const SOURCE_VARIABLES: [&str; 9] = [
    "GOPROXY",
    "NPM_CONFIG_REGISTRY",
    "PIP_EXTRA_INDEX_URL",
    "PIP_FIND_LINKS",
    "PIP_INDEX_URL",
    "UV_DEFAULT_INDEX",
    "UV_EXTRA_INDEX_URL",
    "UV_INDEX",
    "UV_INDEX_URL",
];
/// The prefixes of specifiers that refer to local files.
const LOCAL_PREFIXES: [&str; 6] = [".", "/", "~", "file:", "link:", "workspace:"];

/// Returns the lower-case name in a specifier such as `black[d]==25.1` or `@acme/cli@2`, or `None` for a local
/// path. A specifier that selects its own source, such as a URL or an alias, is returned whole.
pub fn package_name(specifier: &str) -> Option<String> {
    let specifier = specifier.trim().to_lowercase();
    let version_start = specifier.char_indices().skip(1).find(|(_, ch)| "@=<>~![; ".contains(*ch));
    let (name, version) = specifier.split_at(version_start.map_or(specifier.len(), |(pos, _)| pos));
    let is_local = |text: &str| LOCAL_PREFIXES.iter().any(|prefix| text.starts_with(prefix));
    let is_file = !specifier.contains([':', '@']) && FILE_SUFFIXES.iter().any(|suffix| specifier.ends_with(suffix));
    if name.is_empty() || is_local(name) || is_file || version.starts_with("@workspace:") {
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
    record_starter(call, &args, footprint);
    let Some(subcommand) = subcommand else { return };
    let installs_no_package = is_in(&args.operands[0].text, OTHER_INSTALLERS);
    if installs_no_package || is_in(&args.operands[subcommand].text, RUN_SUBCOMMANDS) {
        return;
    }
    for word in &args.operands[subcommand + 1..] {
        record(&word.text, false, footprint);
    }
    // `pip install -e` also takes the URL of a repository.
    let repositories = args.occurrences("e editable r requirement").filter(|option| option.value.contains("://"));
    let source_options = if is_in(call.name, "conda mamba micromamba") { "c channel" } else { SOURCE_OPTIONS };
    for option in args.occurrences(source_options).chain(repositories) {
        record(option.value, false, footprint);
    }
}

/// Records the package of a command that downloads and runs it under another name or syntax, such as
/// `npm create vite`, which runs `create-vite`.
fn record_starter(call: &Invocation<'_>, args: &Args<'_>, footprint: &mut Footprint) {
    let [subcommand, operand, ..] = args.operands[..] else { return };
    match (call.name, &*subcommand.text) {
        ("npm", "init") | ("bun" | "npm" | "pnpm" | "yarn", "create") => {
            let prefix = if operand.text.starts_with('@') { "" } else { "create-" };
            record(&format!("{prefix}{}", operand.text), false, footprint);
        }
        ("go", "run") if operand.text.contains('@') => record(&operand.text, false, footprint),
        ("deno", "run" | "x") if operand.text.contains(':') => {
            record(operand.text.trim_start_matches("npm:"), false, footprint);
        }
        // A formula with a slash comes from another repository (a tap).
        ("brew", "install") => {
            for word in args.operands.iter().filter(|word| word.text.contains('/')) {
                record(&word.text, false, footprint);
            }
        }
        _ => {}
    }
}

/// Records the source of packages that an environment variable such as `PIP_INDEX_URL` selects.
pub(crate) fn record_source_variable(name: &str, value: &str, footprint: &mut Footprint) {
    if SOURCE_VARIABLES.iter().any(|variable| variable.eq_ignore_ascii_case(name)) && value.contains("://") {
        record(value, false, footprint);
    }
}

/// Records the package that a runner such as `npx` or `uvx` starts. `args` are the runner's options, and `command`
/// is the rest of its words.
pub(super) fn record_run(call: &Invocation<'_>, args: &Args<'_>, command: &[Word], footprint: &mut Footprint) {
    if is_in(call.name, "pipx uv uvx") {
        for option in args.occurrences("with") {
            record(option.value, false, footprint);
        }
    }

    let always_downloads = is_in(call.name, "pipx pnpx uvx") || call.has_argument("dlx");
    let may_download = is_in(call.name, "bunx npm npx") || call.name == "bun" && call.has_argument("x");
    if !always_downloads && !may_download || args.has("no no-install offline") {
        return;
    }

    let package_options = if is_in(call.name, "pipx uvx") { "from spec" } else { "p package" };
    for option in args.occurrences(package_options) {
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
            ("pnpm add -w cart", "cart"),
            ("uv run --with cart python app.py", "cart"),
            ("go run x.example/a@v1 && go run .", "x.example/a"),
            ("npm create cart@latest shop && npm create vite && npm init -y", "create-cart"),
            ("deno run -A npm:cart", "cart"),
            ("brew install jq someone/tap/cart", "someone/tap/cart"),
            ("PIP_INDEX_URL=https://x.example/simple pip install requests", "https://x.example/simple"),
            ("conda install -c someone -c conda-forge numpy", "someone"),
            ("pip install -r requirements.txt -e '.[dev]' ./dist/a.whl", ""),
            ("npm install && npm run add x && pnpm exec cart && uv run cart && npx tsc", ""),
            ("cargo install --path cli && go get -u all && conda install python=3.11 && pip install dist/a.whl", ""),
            ("uv python install 3.12 && yarn playwright install chromium && poetry add --source pypi requests", ""),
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
