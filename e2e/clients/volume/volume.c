// Emulates a network volume, as a library for LD_PRELOAD: every fsync, msync and direct write lasts at least VOLUME_US
// microseconds. Calls overlap freely. They are counted in the first 8 bytes of the file VOLUME_COUNT.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

static constexpr long NANOS_PER_SECOND = 1'000'000'000;
static long write_nanos;
static long *count;

[[gnu::constructor]] static void start() {
    const char *micros = getenv("VOLUME_US");
    const char *path = getenv("VOLUME_COUNT");
    int file = micros && path ? open(path, O_RDWR) : -1;
    count = mmap(nullptr, sizeof *count, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (count == MAP_FAILED) {
        fputs("failed to start the emulated volume: set VOLUME_US, and VOLUME_COUNT to a file of 8 bytes\n", stderr);
        _exit(1);
    }
    close(file);
    write_nanos = atol(micros) * 1000;
}

// Counts a write that began at `time`, and sleeps for the rest of its duration.
static void finish(struct timespec time) {
    int saved = errno;
    __atomic_fetch_add(count, 1, __ATOMIC_RELAXED);
    time.tv_nsec += write_nanos;
    time.tv_sec += time.tv_nsec / NANOS_PER_SECOND;
    time.tv_nsec %= NANOS_PER_SECOND;
    // The default slack would add 50 microseconds. Zero restores it.
    prctl(PR_SET_TIMERSLACK, 1);
    while (clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &time, nullptr) == EINTR) {
    }
    prctl(PR_SET_TIMERSLACK, 0);
    errno = saved;
}

#define SLOW(type, name, parameters, arguments, is_durable) \
    type name parameters {                                  \
        static type(*real) parameters;                      \
        if (!real) {                                        \
            real = dlsym(RTLD_NEXT, #name);                 \
        }                                                   \
        struct timespec begin;                              \
        clock_gettime(CLOCK_MONOTONIC, &begin);             \
        int is_slow = is_durable;                           \
        type result = real arguments;                       \
        if (is_slow) {                                      \
            finish(begin);                                  \
        }                                                   \
        return result;                                      \
    }

SLOW(int, fsync, (int file), (file), 1)
SLOW(int, fdatasync, (int file), (file), 1)
SLOW(int, msync, (void *at, size_t size, int flags), (at, size, flags), flags & MS_SYNC)
SLOW(ssize_t, pwrite64, (int file, const void *bytes, size_t size, off64_t at), (file, bytes, size, at),
     fcntl(file, F_GETFL) & (O_DIRECT | O_DSYNC))
