/*
 * Makes the system's randomness and clocks deterministic. The standard library (hash maps), tokio
 * (select!, watch) and rand seed themselves through the symbol getrandom, which this file overrides.
 * If TRELLIS_SIM_SEED is set, its value determines all random bytes, and the system's clocks are
 * frozen: otherwise h2 would forget reset streams after one second of real time. tokio's paused clock
 * still advances. Without the variable, nothing changes.
 */
#define _GNU_SOURCE
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <sys/types.h>
#include <time.h>
#include <unistd.h>

/* 2026-01-01. */
#define WALL_SECONDS 1767225600
/* Large enough that subtracting a duration from the current instant does not underflow. */
#define MONOTONIC_SECONDS 100000000

static int known;
static int simulated;
static uint64_t state;

static int is_simulated(void)
{
    if (!known) {
        const char *seed = getenv("TRELLIS_SIM_SEED");
        simulated = seed != NULL;
        if (simulated)
            state = strtoull(seed, NULL, 10);
        known = 1;
    }
    return simulated;
}

/* splitmix64 */
static uint64_t draw(void)
{
    uint64_t word = (state += 0x9E3779B97F4A7C15u);
    word = (word ^ (word >> 30)) * 0xBF58476D1CE4E5B9u;
    word = (word ^ (word >> 27)) * 0x94D049BB133111EBu;
    return word ^ (word >> 31);
}

ssize_t getrandom(void *buffer, size_t length, unsigned int flags)
{
    unsigned char *out = buffer;
    size_t done = 0;

    if (!is_simulated())
        return syscall(SYS_getrandom, buffer, length, flags);
    while (done < length) {
        uint64_t word = draw();
        size_t part = length - done < sizeof word ? length - done : sizeof word;
        memcpy(out + done, &word, part);
        done += part;
    }
    return (ssize_t)length;
}

int clock_gettime(clockid_t clock, struct timespec *time)
{
    if ((clock == CLOCK_REALTIME || clock == CLOCK_MONOTONIC) && is_simulated()) {
        time->tv_sec = clock == CLOCK_REALTIME ? WALL_SECONDS : MONOTONIC_SECONDS;
        time->tv_nsec = 0;
        return 0;
    }
    return (int)syscall(SYS_clock_gettime, clock, time);
}
