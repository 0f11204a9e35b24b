# Common commands. `just` alone lists them. CI runs .ci/run.

set shell := ["bash", "-euo", "pipefail", "-c"]

# List the recipes.
default:
    @just --list

# Check formatting, lints, documentation and the quick tests; change nothing.
verify:
    sdk/test
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --locked -- -D warnings
    RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --no-deps --locked
    cargo test --workspace --locked

# Generate docs/reference/commands.md. Later builds of the binary embed it.
commands:
    cargo run --quiet --locked --package nethical-node --example commands

# Build the documentation as a static site, into node/console/dist/docs.
docs: commands
    npm ci --silent --ignore-scripts --no-audit --no-fund --prefix node/console
    npm run --silent docs --prefix node/console

# Build the binary for shipping, into target/dist.
dist: commands
    NETHICAL_REQUIRE_CONSOLE=1 cargo build --profile dist --locked --no-default-features

# Print the line coverage of each crate (needs cargo-llvm-cov).
coverage:
    .ci/coverage

# Rewrite what tools can rewrite.
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo fmt --all

# Check licences, bans and advisories of dependencies (needs cargo-deny and its network access).
deny:
    cargo deny check

# Write what the program is made of to sbom.json, as CycloneDX (needs syft).
sbom:
    syft scan file:Cargo.lock --output cyclonedx-json=sbom.json

# Test the SDKs for Python and TypeScript. `just sdk frameworks` tests the adapters in the frameworks' own runtimes as well.
sdk *args:
    sdk/test {{args}}

# Build a wheel and an npm package, both with the `nethical` binary, into target/packages. Publishes nothing.
packages binary='target/dist/nethical':
    sdk/packages {{binary}}

# Run the fuzz targets (tests/fuzz/README.md): just fuzz 60 shell sql
fuzz *args:
    tests/fuzz/run {{args}}

# Send hostile inputs to all ports of a cluster on this machine. Needs tests/hostile/requirements.txt.
hostile inputs='1000000':
    cargo build --release --locked
    python3 tests/hostile/run.py target/release/nethical --inputs {{inputs}}

# Measure what one tenant can do to a node and to its neighbours. Needs the same, and a quiet machine.
isolation:
    cargo build --release --locked
    python3 tests/hostile/memory.py target/release/nethical
    python3 tests/hostile/floods.py target/release/nethical

# A three-region cluster on this machine, until Ctrl-C.
dev *args:
    cargo run -- dev {{args}}

# See it work: verdicts, a hijack, an approval, a budget, a killed leader, a verified proof.
demo *args:
    cargo run -- demo {{args}}

# `bench` measures what the README states, with its conditions; about five minutes (bench 20 for a short run). `bench audit [RECORDS]`
# measures the audit trail on a million records, `bench audit-10m` on ten million; they say how much of the disk they want.
# `bench evaluation` measures detectors, policy and the ledger without a cluster.
# Measure a cluster, or one of: audit, audit-10m, evaluation.
bench what='' *args:
    case '{{what}}' in \
      audit) cargo bench --locked -p nethical-cluster --bench audit -- {{ if args == '' { '1000000' } else { args } }} ;; \
      evaluation) cargo bench --locked -p nethical-policy --bench evaluation -- {{args}} ;; \
      sums) cargo bench --locked -p nethical-cluster --bench sums ;; \
      audit-10m) cargo bench --locked -p nethical-cluster --bench audit -- 10000000 ;; \
      *) cargo run --release --quiet -p nethical-tests --bin bench -- {{what}} {{args}} ;; \
    esac

# Run the cluster's code in a fake world (sim/README.md).
sim *args:
    cargo run --quiet --locked --config .config/sim.toml --package nethical-sim --features probes -- {{args}}

# Test a cluster by faults (chaos/README.md): just chaos run --plan kill-leaders --minutes 5
chaos *args:
    cargo build --quiet --release --locked -p nethical -p nethical-chaos
    target/release/nethical-chaos {{args}}
