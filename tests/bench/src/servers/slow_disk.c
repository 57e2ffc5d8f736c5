// A preloaded library that makes every sync take at least SYNC_NANOS, which the compiler defines.
// If it also defines CONTROL_VARIABLE, the file that this environment variable names can delay reads
// and limit IOPS while the process runs.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#define SECOND_NANOS 1000000000LL
// An idle disk saves up the operations of this period.
#define BURST_NANOS (SECOND_NANOS / 10)
// Cloud volumes count every 256 KiB as an operation, so readahead is not free. A block has 512 bytes.
#define OPERATION_BLOCKS 512

// The control file, which all nodes share. `DiskControl` has the same layout.
static struct {
    _Atomic int64_t read_nanos, operation_nanos, delayed_reads;
} *control;

static int64_t now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * SECOND_NANOS + time.tv_nsec;
}

static void sleep_until(int64_t nanos) {
    struct timespec end = {nanos / SECOND_NANOS, nanos % SECOND_NANOS};
    // This function returns its error, so errno remains that of the delayed call.
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &end, NULL) == EINTR) {
    }
}

static int64_t later(int64_t first, int64_t second) { return first > second ? first : second; }

// Returns when the IOPS limit of this process admits a call that was made at `start`.
static int64_t take_turn(int64_t start, long operations) {
    static _Atomic int64_t next_turn;
    int64_t cost = control ? operations * control->operation_nanos : 0;
    if (cost == 0) return start;
    int64_t next = next_turn, turn;
    do {
        turn = later(next, start - BURST_NANOS);
    } while (!atomic_compare_exchange_weak(&next_turn, &next, turn + cost));
    return later(turn, start);
}

static int sync_slowly(long call, int file) {
    int64_t end = take_turn(now(), 1) + SYNC_NANOS;
    int result = syscall(call, file);
    sleep_until(end);
    return result;
}

int fsync(int file) { return sync_slowly(SYS_fsync, file); }

int fdatasync(int file) { return sync_slowly(SYS_fdatasync, file); }

#ifdef CONTROL_VARIABLE
__attribute__((constructor)) static void map_control_file(void) {
    int file = open(getenv(CONTROL_VARIABLE), O_RDWR);
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) abort();
    close(file);
}

static long blocks_read(void) {
    struct rusage usage;
    getrusage(RUSAGE_THREAD, &usage);
    return usage.ru_inblock;
}

// Only a read that misses the page cache is delayed.
ssize_t pread64(int file, void *buffer, size_t size, off64_t offset) {
    if (!control || control->read_nanos == 0) return syscall(SYS_pread64, file, buffer, size, offset);
    int64_t start = now();
    long before = blocks_read();
    ssize_t result = syscall(SYS_pread64, file, buffer, size, offset);
    long operations = (blocks_read() - before + OPERATION_BLOCKS - 1) / OPERATION_BLOCKS;
    if (operations > 0) {
        control->delayed_reads++;
        sleep_until(take_turn(start, operations) + control->read_nanos);
    }
    return result;
}

ssize_t pread(int file, void *buffer, size_t size, off_t offset) { return pread64(file, buffer, size, offset); }
#endif
