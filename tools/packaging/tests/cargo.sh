# shellcheck shell=bash disable=SC2154 # `test` sets here, work, name, programs and system.
# Checks that `cargo install --git` of this commit installs exactly the requested programs. It
# compiles the crates that they need, in the profile of --binaries.
profile=()
if [[ $programs == */debug ]]; then profile=(--debug); fi
git clone --quiet --bare . "$work/millrace.git"
install_from() {
    CARGO_TARGET_DIR=$PWD/target cargo install --quiet --locked --no-track --root "$work/$1" ${profile[@]+"${profile[@]}"} \
        --git "file://$work/millrace.git" "${@:2}"
    test "$(names "$work/$1/bin")" = "$1"
    "$work/$1/bin/$1" --version
}
install_from millrace millrace-engine
install_from millctl millctl
