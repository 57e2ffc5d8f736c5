name: Run suites
description: Runs rows of tests/suites.txt as root, with a build cache that keeps the tools and the compiled dependencies between runs.

inputs:
  suites:
    description: The names of the rows
    required: true
  cache:
    description: The name of the cache. Jobs that need the same tools and profiles can share one.
    required: true

runs:
  using: composite
  steps:
    - id: cache
      uses: actions/cache/restore@v5
      with:
        path: ~/.cache/trellis
        key: ${{ inputs.cache }}-${{ runner.arch }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'tests/releases.txt', 'tests/scripts/*.sh', 'crates/store/build/*') }}
        restore-keys: ${{ inputs.cache }}-${{ runner.arch }}-
    # It provides binaries of the test runner and other tools, which would otherwise be compiled.
    - uses: mamba-org/setup-micromamba@v3
    # Root is needed for the tests that inject network and disk faults. Root has no Rust, so the rows install the pinned version.
    - name: tests/run ${{ inputs.suites }}
      shell: bash
      env:
        ROWS: ${{ inputs.suites }}
      run: |
        cache=$HOME/.cache/trellis
        trap 'sudo chown -R "$(id -u)" "$cache"' EXIT
        xargs sudo env "PATH=$PATH" "BUILD_CACHE=$cache" "CARGO_HOME=$cache/cargo" CI=true CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 \
          tests/run <<<"$ROWS"
    - name: Move the results out of the cache
      if: ${{ !cancelled() }}
      shell: bash
      run: |
        mkdir -p output
        for name in results kept; do
          [ ! -e "$HOME/.cache/trellis/$name" ] || mv "$HOME/.cache/trellis/$name" output/
        done
    # The workspace's own crates change with every commit, and take most of the space.
    - name: Keep only the dependencies
      if: ${{ steps.cache.outputs.cache-hit != 'true' }}
      shell: bash
      run: |
        cache=$HOME/.cache/trellis
        rm -rf "$cache/seeded-bugs" "$cache/image-context" "$cache/target/checkouts" "$cache/target/owner"
        # With no owner, this deletes them as it does for another checkout.
        BUILD_CACHE=$cache CARGO_HOME=$cache/cargo sh -c '. tests/scripts/target.sh'
    - if: ${{ steps.cache.outputs.cache-hit != 'true' }}
      uses: actions/cache/save@v5
      with:
        path: ~/.cache/trellis
        key: ${{ steps.cache.outputs.cache-primary-key }}
