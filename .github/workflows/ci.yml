name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 3 * * 1" # weekly: the release check, new seeds, fuzzing, new advisories and outdated dependencies

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The gate installs Debian's packages. Its tests mount file systems and create network namespaces.
    container: &debian
      image: rust:1.100-bookworm
      options: --privileged --volume /dev:/dev
    env:
      BRAMBLE_CACHE: /var/cache/bramble
    steps:
      - &checkout
        uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the upgrade tests build earlier releases
      - &trust
        run: git config --global --add safe.directory '*'
      - &go
        uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          cache: false
      - &micromamba
        uses: mamba-org/setup-micromamba@v2
      # The source tree is cached with the target directory, because cargo compares modification times.
      - uses: actions/cache@v4
        with:
          path: &compiled |
            /var/cache/bramble/rocksdb-*
            /var/cache/bramble/tools
            /var/cache/bramble/tree
            /var/cache/bramble/target/*/build
            /usr/local/cargo/registry
            ~/.cache/go-build
          key: gate-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/**', 'store/bindgen/**', 'tests/**/go.mod') }}
          restore-keys: gate-
      - run: .ci/run

  # Profile-guided optimization takes hours.
  packages:
    if: startsWith(github.ref, 'refs/tags/')
    needs: gate
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: *debian
    steps:
      - *checkout
      - *trust
      - *go
      - run: .ci/package --output packages
      - run: bench/pi/make --built --output packages
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: packages

  # For a tag, the parts test the packages that will be published.
  # The part kubeadm is run by hand: it needs the hybrid cgroup layout, which these runners lack.
  release:
    if: >-
      !cancelled() && needs.gate.result == 'success' &&
      (github.event_name == 'schedule' || needs.packages.result == 'success')
    needs: [gate, packages]
    strategy:
      fail-fast: false
      matrix:
        part:
          - simulation
          - clusters
          - single
          - clients
          - traffic
          - backups
          - kubernetes
          - operations
          - restores
          - recoveries
          - upgrades
          - library
          - planted
          - speed
          - service
          - distributions
          - packages
          - debian11
          - boards
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: *debian
    env:
      BRAMBLE_CACHE: /var/cache/bramble
    steps:
      - *checkout
      - *trust
      - *go
      - *micromamba
      - if: matrix.part == 'clients'
        uses: actions/setup-java@v4
        with:
          distribution: temurin
          java-version: "25"
      - &restore
        uses: actions/cache/restore@v4
        with:
          path: *compiled
          key: gate-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/**', 'store/bindgen/**', 'tests/**/go.mod') }}
          restore-keys: gate-
      - if: needs.packages.result == 'success'
        uses: actions/download-artifact@v4
        with:
          name: packages
          path: /var/tmp/packages
      - if: needs.packages.result == 'success' && matrix.part != 'service'
        run: echo BRAMBLE_PACKAGES=/var/tmp/packages >>"$GITHUB_ENV"
      - run: .ci/release ${{ matrix.part }}

  # These kinds need no other programs than etcd's. The log of a failure has the command that repeats it.
  search:
    if: github.event_name == 'schedule'
    needs: gate
    strategy:
      fail-fast: false
      matrix:
        kinds:
          - simulation clusters
          - store requests comparison backups
          - lives settings robustness pauses powercuts
          - fuzzing
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: *debian
    env:
      BRAMBLE_CACHE: /var/cache/bramble
    steps:
      - *checkout
      - *trust
      - *go
      - *restore
      - shell: bash
        run: |
          . .ci/prepare
          bash .ci/tools reference etcdctl-3.7 etcdutl-3.7 robustness
          bash .ci/search 45 ${{ matrix.kinds }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: search-${{ strategy.job-index }}
          path: |
            /var/cache/bramble/target/search
            /var/cache/bramble/target/fuzz/failed

  # The planted bugs and the other kinds of the search take turns.
  turns:
    if: github.event_name == 'schedule'
    needs: gate
    strategy:
      fail-fast: false
      matrix:
        share: [planted, search]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container: *debian
    env:
      BRAMBLE_CACHE: /var/cache/bramble
    steps:
      - *checkout
      - *trust
      - *go
      - *micromamba
      - *restore
      - run: .ci/weekly ${{ matrix.share }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: turn-${{ matrix.share }}
          path: /var/cache/bramble/target/search

  publish:
    if: startsWith(github.ref, 'refs/tags/')
    needs: [release, packages]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - run: gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md."
      - run: find . -maxdepth 1 -type f -exec gh release upload --clobber "$GITHUB_REF_NAME" {} +

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/audit --advisories

  outdated:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - run: .ci/outdated >>"$GITHUB_STEP_SUMMARY"
