name: Install tools
description: Installs what .ci/run and the packaging need and do not install themselves, in Rust's Debian image.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        apt-get update
        apt-get install -y --no-install-recommends default-jdk-headless maven python3-venv groff-base iproute2 jq procps systemd zstd \
            buildah busybox netcat-openbsd rpm
        rustup component add clippy llvm-tools rustfmt
        # The checkout belongs to the runner's user, and the steps run as root.
        git config --system --add safe.directory '*'
    - uses: actions/setup-go@v5
      with:
        go-version: "1.26"
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
