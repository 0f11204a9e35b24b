# Common development commands. Run `just` to list them. CI runs .ci/run instead.

set shell := ["bash", "-euo", "pipefail", "-c"]

# List the recipes.
default:
    @just --list

# Check formatting, lints and documentation, and run the quick tests, without modifying any source files.
verify:
    sdk/test
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --locked -- -D warnings
    RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --no-deps --locked
    cargo test --workspace --locked

# Build the documentation as a static site, into node/console/dist/docs.
docs:
    npm ci --silent --ignore-scripts --no-audit --no-fund --prefix node/console
    npm run --silent docs --prefix node/console

# Build the artifacts of a release in target/artifacts, without publishing them (see deploy/release/README.md).
dist *targets='x86_64-unknown-linux-gnu aarch64-unknown-linux-gnu':
    rm -rf target/binaries
    for target in {{targets}}; do deploy/release/build "$target"; done
    deploy/release/package

# Print the line coverage of each crate (needs cargo-llvm-cov).
coverage:
    .ci/coverage

# Apply automatic lint fixes and format the code.
fix:
    cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
    cargo fmt --all

# Check dependencies for licences, banned crates and advisories (requires cargo-deny and network access).
deny:
    cargo deny check

# Test the Python and TypeScript SDKs. `just sdk frameworks` also tests the agent framework adapters.
sdk *args:
    sdk/test {{args}}

# Run the fuzz targets (tests/fuzz/README.md): just fuzz 60 shell sql
fuzz *args:
    tests/fuzz/run {{args}}

# Send malicious input to all ports of a local cluster (requires tests/hostile/requirements.txt).
hostile inputs='1000000':
    cargo build --release --locked
    python3 tests/hostile/run.py target/release/nethical --inputs {{inputs}}

# Measure one tenant's impact on a node and on other tenants (requires the packages for `hostile` and an idle host).
isolation:
    cargo build --release --locked
    python3 tests/hostile/memory.py target/release/nethical
    python3 tests/hostile/floods.py target/release/nethical

# Run a local three-region cluster until Ctrl-C is pressed.
dev *args:
    cargo run -- dev {{args}}

# Run the demo: verdicts, a prompt injection, an approval, a budget, a leader failover and an audit proof.
demo *args:
    cargo run -- demo {{args}}

# `bench` measures a local three-node cluster and prints the test conditions. It takes about five
# minutes; use `bench 20` for a short run. `bench audit [RECORDS]` benchmarks the audit trail with a million
# records by default, and `bench audit-10m` with ten million. Both print how much disk space they need.
# `bench evaluation` benchmarks the detectors, policy evaluation and the ledger without a cluster.
# Benchmark a cluster, or run one of these benchmarks: aggregates, audit, audit-10m, evaluation.
bench what='' *args:
    case '{{what}}' in \
      audit) cargo bench --locked -p nethical-cluster --bench audit -- {{ if args == '' { '1000000' } else { args } }} ;; \
      evaluation) cargo bench --locked -p nethical-policy --bench evaluation -- {{args}} ;; \
      aggregates) cargo bench --locked -p nethical-cluster --bench aggregates ;; \
      audit-10m) cargo bench --locked -p nethical-cluster --bench audit -- 10000000 ;; \
      *) cargo run --release --quiet -p nethical-tests --bin bench -- {{what}} {{args}} ;; \
    esac

# Run the deterministic simulator (see sim/README.md).
sim *args:
    cargo run --quiet --locked --release --package nethical-sim --features probes -- {{args}}

# Inject faults into a real cluster (see chaos/README.md): just chaos run --plan kill-leaders --minutes 5
chaos *args:
    cargo build --quiet --release --locked -p nethical -p nethical-chaos
    target/release/nethical-chaos {{args}}
