# shellcheck shell=bash disable=SC2154 # `run` sets programs.
# The parts of `.ci/run`. Each `part_` function can run on its own.

# Checks the build with the minimum supported Rust version, if it is installed.
minimum_rust() {
    local least
    least=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    if rustc --version | grep -qF "rustc $least."; then
        echo "Rust $least is the current toolchain"
    elif command -v rustup >/dev/null && rustup toolchain list | grep -qF "$least"; then
        cargo "+$least" check --locked --workspace --features millrace-sim/simulators
    else
        tools/skip minimum-rust "Rust $least is not installed"
    fi
}

part_source() {
    step 'format' cargo fmt --all --check
    step 'layers' .ci/layers
    step 'excerpts in the manual' .ci/excerpts
    step 'Python: ruff and mypy' .ci/python
    step 'the differences from Kafka in the manual' tools/interop/compare --manual check
    step 'pure crates and deterministic shards' .ci/purity
    step 'dependencies' .ci/dependencies
    step 'minimum Rust' minimum_rust
}

# A check compiles only macros and build scripts, with their C libraries. Optimizing them costs more than it saves.
unoptimized=(--config 'profile.dev.package."*".opt-level=0' --config 'profile.dev.package."*".codegen-units=16')

features() { cargo tree --locked "$@" -e normal,build --prefix none --format '{p} features={f}' | sed 's/ (\*)$//' | sort -u; }

# The README's builds must share their crates, compile without the features of the tests, and not contain the simulated runtime.
shipped_features() {
    local tree
    tree=$(features --workspace)
    if features | grep -vxF "$tree"; then
        echo "cargo build --workspace enables more features of these crates: add them to engine/broker/Cargo.toml" >&2
        return 1
    fi
    if grep -E 'features=.*\bsimulated\b' <<<"$tree"; then
        echo "cargo build --workspace must not enable the feature 'simulated'" >&2
        return 1
    fi
    cargo check "${unoptimized[@]}" --locked --workspace
}

# Selecting an example enables the features of the dev-dependencies, so clippy's results are reused.
docs() { RUSTDOCFLAGS='-D warnings' cargo doc "${unoptimized[@]}" --locked --workspace --example produce --no-deps --lib; }

# These steps have their own target directory, because tests that call Cargo would wait for its lock.
part_compiler() (
    export CARGO_TARGET_DIR=$PWD/target/checks
    step 'clippy' cargo clippy "${unoptimized[@]}" --locked --workspace --all-targets -- -D warnings
    step 'the features of shipped builds' shipped_features
    release || return 0
    step 'docs' docs
    step 'guided fuzzer' cargo check --locked --manifest-path tools/guided-fuzz/Cargo.toml
)

lowest_priority() { renice -n 19 "$BASHPID" >/dev/null; }

# Installs what the suites need while the tests compile. Debian's package manager permits one caller.
install_tools() {
    step 'installation of clients and tools' bash -ec "
        tools/deployments/run --install
        tools/console/run --install
        tools/interop/run --install --only $clients"
}

workspace_tests() { step 'tests' env MILLRACE_REPLICA_HISTORIES=2000 cargo test --locked --workspace --no-fail-fast; }

long_simulations() { step 'long simulations' cargo test --locked --workspace --test simulators -- --ignored --skip planted_broker_faults::; }

part_tests() {
    workspace_tests
    long_simulations
}

simulator_symbols() { nm "$1" | awk '/16millrace_runtime9simulated/ {count++} END {print count + 0}'; }

build_programs() {
    local program count
    if ! release; then
        cargo test --locked --workspace --no-run --quiet
        return
    fi
    cargo build --locked --release --workspace
    for program in millrace millctl millrace-bench millrace-crash millrace-fuzz; do
        count=$(simulator_symbols "$programs/$program")
        if ((count > 0)); then
            echo "$program contains $count symbols of the simulated runtime" >&2
            return 1
        fi
    done
}

built=
build_programs_once() {
    if [[ -z $built ]]; then step 'build' build_programs; fi
    built=yes
}

bench_smoke() {
    local bench=$programs/millrace-bench
    "$bench" produce --embedded --duration 2s --json >/dev/null
    "$bench" e2e --embedded --duration 2s --rate 20
    "$bench" mixed --embedded --duration 2s --batch 16 --in-flight 4
    "$bench" consume --embedded --fill 16MiB --batch 16 --cold
    cargo test --locked --workspace --bench frame --bench stages --bench micro
    "$bench" limits --duration 200ms
    "$bench" produce --duration 1s --limits --limits-duration 100ms
}

# Each example fails unless it reads back what was acknowledged. The tests have already built them.
engine_examples() (
    cargo build --locked --workspace --examples --quiet
    cd target
    for source in ../engine/shard/examples/*.rs; do
        timeout 120 "debug/examples/$(basename "$source" .rs)" 100
    done
)

part_tours() {
    step 'documentation tours' env BIN="$programs" .ci/tour README.md tools/README.md docs/storage.md
    step 'examples of the engine' engine_examples
    step 'bench smoke' bench_smoke
    step 'fuzz smoke' "$programs/millrace-fuzz" --seconds 20
}

part_chaos() {
    local commit seed
    step 'chaos: brokers and clients under faults' tools/chaos/run --bin "$programs" --rounds 12 --seed 1 --faults kill,pause,kill-all,cut,cut-one-way,full-disk,move,roll,cut+kill,full-disk+pause,move+kill
    release || return 0
    for commit in 9c5adb1 5f9e866 98ee0d0e; do
        step "chaos: rolling upgrade from $commit" tools/chaos/upgrade "$commit" --bin "$programs"
    done
    step 'chaos: producer stalls caused by one faulty broker' tools/chaos/stalls --bin "$programs"
    # The skewed load would fill the small disks in one run of 100 rounds.
    for seed in 1 2 3 4 5; do
        step "chaos: the balancer under a skewed load, seed $seed" tools/chaos/run --bin "$programs" --balancer --rounds 20 --seed "$seed"
    done
}

# Releases add clients whose requests these mostly cover.
clients=confluent-kafka,franz-go,java-4,kafkajs,kcat
if release; then clients+=,aiokafka,flink,java-3.9,java-4.4,kafka-python; fi

# Tests the clients $1. The remaining arguments are a command that wraps the suite.
client_suite() {
    tools/interop/run --install --only "$1"
    tools/private-network "${@:2}" tools/interop/run --broker-binary "$programs/millrace" --only "$1" --logs target/interop/logs/clients
}

part_clients() {
    local without_io_uring=franz-go cycles=10
    if release; then without_io_uring=$clients cycles=100; fi
    step 'Kafka clients and tools' client_suite "$clients"
    step 'without io_uring: clients' client_suite "$without_io_uring" tools/without-io-uring
    step 'without io_uring: kills' tools/private-network tools/without-io-uring "$programs/millrace-crash" --cycles "$cycles" --seed 1
}

collector() { (cd tools/interop/collector && MILLRACE=$OLDPWD/$programs/millrace go test -count=1 .); }

protocol_example() {
    local example=net/wire/examples/python venv=target/protocol/venv
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check -r "$example/requirements.txt"
    "$venv/bin/python" -B "$example/check.py" "$programs"
}

part_features() {
    local broker=(--broker-binary "$programs/millrace") seeds=20
    step 'documented client examples' tools/interop/run "${broker[@]}" --snippets docs/clients.md
    step 'documented queues and delays' tools/interop/run "${broker[@]}" --snippets docs/queues.md
    step 'documented users and ACLs' tools/interop/run "${broker[@]}" --snippets docs/security.md
    step 'the native protocol, from Python' protocol_example
    step 'tests that start their own broker' engine/broker/examples/dev/run "${broker[@]}"
    step 'tiered storage: MinIO, kills and a restore' tools/tiering/run --binaries "$programs"
    step 'a hanging transaction' tools/interop/hanging "${broker[@]}"
    step 'a mirror of Kafka' tools/interop/source "${broker[@]}"
    if release; then seeds=200; fi
    step 'generated requests, compared with Kafka' tools/interop/compare "${broker[@]}" --seeds "$seeds"
    release || return 0
    step "OpenTelemetry's collector" collector
    step 'a schema registry' tools/interop/schemas "${broker[@]}"
    step 'tiered storage: Azurite and store faults' tools/tiering/run --binaries "$programs" --release
    step 'features in pairs' tools/tiering/run --binaries "$programs" --pairs
}

part_console() { step 'the console, in a browser' tools/console/run --broker-binary "$programs/millrace"; }

part_deployments() { step 'compose files, Testcontainers and the chart' tools/deployments/run --binaries "$programs"; }

external_build=(CARGO_TARGET_DIR="$PWD/target" CARGO_PROFILE_RELEASE_OPT_LEVEL=0)

# Compiles the client program of the external checks ahead of them. They run it again and report its result.
compile_external_program() {
    env "${external_build[@]}" ../shared/promise/client-program/run "$PWD" "$programs" &>/dev/null || true
}

# Checks further data, scripts and programs of earlier releases, if they are available next to the checkout.
external_promises() {
    local check=../shared/promise/check
    if [[ ! -x $check ]]; then tools/skip external-compatibility "$check does not exist"; return; fi
    command -v zstd >/dev/null || { apt-get update && apt-get install -y zstd; } >/dev/null
    # A broker warns about unknown MILLRACE_ variables, and the scripts parse its output.
    unset MILLRACE_SKIPS MILLRACE_CI_STEPS MILLRACE_CI_JOBS
    # The stored segments are older than the default `segment.ms`. Every release would roll and
    # compact them while they are being compared.
    env MILLRACE_LOG_ROLL_HOURS=876000 "${external_build[@]}" "$check" "$programs"
    echo "stored data opens, scripts and programs run"
}

part_compatibility() {
    step 'compatibility with earlier releases' .ci/promises "$programs"
    step 'external compatibility checks' external_promises
    if release; then step 'the client crate against the last release' .ci/semver; fi
}

# Releases compile the `packaged` profile and test every package. The deployments cover the images' files.
part_packages() {
    local what=(--binaries "$programs" archive deb chart dev watch)
    if release; then what=(); fi
    step 'packages' tools/packaging/test --install "${what[@]}"
}

optimized_simulator=(--locked --release -p millrace-sim --test simulators)

build_simulator() {
    cargo test "${optimized_simulator[@]}" --no-run
    if (($(simulator_symbols target/release/millrace-sim) == 0)); then
        echo "the search for the simulated runtime finds nothing even in millrace-sim" >&2
        return 1
    fi
}

part_simulation() {
    local simulator=target/release/millrace-sim
    # Planted faults exist only in debug builds.
    step 'tests that take many histories' cargo test --locked --workspace --test simulators -- --ignored planted_broker_faults::
    step 'build of the simulator' build_simulator
    step 'costs at all sizes' env MILLRACE_SWEEP=10000 cargo test "${optimized_simulator[@]}" sweep::
    step 'logs, 3,000 histories' "$simulator" --histories 3000
    step 'brokers, 50 histories of each load' env MILLRACE_BROKER_HISTORIES=50 cargo test "${optimized_simulator[@]}" broker_simulator:: -- --include-ignored
    step 'damage, every cell' env MILLRACE_DAMAGE_STEP=1 cargo test "${optimized_simulator[@]}" damage:: -- --include-ignored
    step 'damage, 10,000 histories' "$simulator" damage --histories 10000
    step 'mirrors, 10,000 histories' env MILLRACE_MIRROR_HISTORIES=10000 cargo test "${optimized_simulator[@]}" mirror::histories
}

part_migration() {
    local broker=(--broker-binary "$programs/millrace") kafka
    step 'MirrorMaker in both directions' tools/interop/mirror "${broker[@]}"
    step 'a live migration from Kafka' tools/interop/live "${broker[@]}"
    for kafka in 3.9 4.4; do step "a mirror of Kafka $kafka" tools/interop/source --kafka "$kafka" "${broker[@]}"; done
    step 'migration from Kafka and back' tools/interop/move "${broker[@]}"
}

part_latency() {
    step 'histograms against a client' tools/chaos/latency --bin "$programs"
    step 'comparisons and noise of the load generator' bench/noise "$programs"
}

part_sanitizers() {
    local sanitizer
    for sanitizer in address thread; do
        step "sanitizer: $sanitizer" tools/sanitize/run "$sanitizer" --seconds 120 --millctl "$programs/millctl"
    done
}

# The arm64 programs are debug builds, which compile sooner and also check their assertions.
arm64_guests() {
    tools/guest/cross-build
    tools/guest/run --binaries target/arm64/aarch64-unknown-linux-gnu/debug
}

part_guests() {
    step 'installation of QEMU and the cross compiler' tools/guest/run --install
    step 'guests: x86-64' tools/guest/run --binaries "$programs"
    step 'guests: arm64' arm64_guests
}
