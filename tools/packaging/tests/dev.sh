# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Installs the pip and npm packages without a registry, and checks that their broker works.
build 1 wheel npm

# Starts a broker as a test would, produces to it, and lets it exit by itself.
serves_a_test() {
    local broker
    rm -f "$work/input"
    mkfifo "$work/input"
    "$1" dev --topic orders <"$work/input" >"$work/said" &
    broker=$!
    exec 9>"$work/input"
    for _ in $(seq 100); do
        if [[ -s $work/said ]]; then break; fi
        sleep 0.1
    done
    exec 9>&-
    wait "$broker"
    grep '^{"kafka":"127.0.0.1:' "$work/said"
}

python3 -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --disable-pip-version-check --no-index "$work"/packages-1/*.whl
serves_a_test "$work/venv/bin/millrace"
has_notices "$work"/venv/lib/*/site-packages/millrace-*.dist-info/licenses/THIRD-PARTY-NOTICES
"$work/venv/bin/pip" uninstall --quiet --yes millrace
test ! -e "$work/venv/bin/millrace"

mkdir "$work/project"
echo '{"private": true}' >"$work/project/package.json"
(cd "$work/project" && npm install --offline --no-audit --no-fund --silent "$work"/packages-1/*-npm.tgz)
serves_a_test "$work/project/node_modules/.bin/millrace"
has_notices "$work/project/node_modules/millrace/THIRD-PARTY-NOTICES"
