# Sourced, not run: where things live that outlast a checkout. A fresh clone finds the last build there.
# A script that uses the target directory sources target.sh instead.
: "${HOME:=/}"
BUILD_CACHE=${BUILD_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/trellis}
CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$BUILD_CACHE/target}
export BUILD_CACHE CARGO_TARGET_DIR
# rustup's own place, where a login shell would have put it on the path.
[ ! -d "${CARGO_HOME:-$HOME/.cargo}/bin" ] || PATH=${CARGO_HOME:-$HOME/.cargo}/bin:$PATH
# The Rust toolchain, cargo-nextest, actionlint and mdBook that install.sh provides.
PATH=$BUILD_CACHE/rust/bin:$BUILD_CACHE/actionlint/bin:$BUILD_CACHE/nextest/bin:$BUILD_CACHE/mdbook/bin:$PATH
# The Python, Node.js, Go, Java and Maven that it provides if those of the system are too old.
PATH=$BUILD_CACHE/languages/bin:$PATH
# Debian gives only root the sbin directories. The servers that install.sh unpacks come last.
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin:$BUILD_CACHE/servers/bin
export PATH
mkdir -p "$BUILD_CACHE"

# jobs_that_fit [PROFILE] prints how many compilers fit into the available memory, if those are fewer than the cores. One takes up
# to 1.2 GB, or 2 GB for a release. The input is /proc/meminfo, followed by any limits of a container.
jobs_that_fit() {
    awk -v cores="$(nproc)" -v profile="${1:-}" '
        /^MemAvailable:/ { available = $2 * 1024 }
        /^[0-9]+$/ && (limit == "" || $1 + 0 < limit) { limit = $1 + 0 }
        END {
            if (available == "") exit
            if (limit != "" && limit < available) available = limit
            jobs = int(available / (profile == "release" ? 2000000000 : 1200000000))
            if (jobs < cores + 0) print (jobs < 1 ? 1 : jobs)
        }'
}

# limit_jobs PROFILE sets CARGO_BUILD_JOBS, unless the user has. FITTED_BUILD_JOBS marks a value that a calling script has set.
limit_jobs() {
    case ${CARGO_BUILD_JOBS:-} in "" | "${FITTED_BUILD_JOBS:-}") ;; *) return 0 ;; esac
    fewer_jobs=$({ cat /proc/meminfo /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null || true; } | jobs_that_fit "$1")
    [ -z "$fewer_jobs" ] || export CARGO_BUILD_JOBS="$fewer_jobs" FITTED_BUILD_JOBS="$fewer_jobs"
}
[ -n "${CARGO_BUILD_JOBS:-}" ] || limit_jobs dev
