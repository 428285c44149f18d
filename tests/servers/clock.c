/* A library that is preloaded into a server to control its wall clock. A shared file has two numbers of nanoseconds: the
 * clock's offset and, unless it is zero, the Unix time at which the clock is frozen.
 *
 * It reads the time with a system call. Resolving the C library's function would need the memory allocator, which
 * itself reads the time in some servers. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *set;

static int64_t in_nanos(const struct timespec *time) { return (int64_t)time->tv_sec * 1000000000 + time->tv_nsec; }

/* How far the server's clock is ahead of this time of the machine's. */
static int64_t ahead(const struct timespec *real) {
    if (!set) return 0;
    return set[1] ? set[1] - in_nanos(real) : set[0];
}

__attribute__((constructor)) static void open_file(void) {
    const char *path = getenv("LOCKATTR_CLOCK");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *page = mmap(0, 2 * sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    if (page != MAP_FAILED) set = page;
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    long failed = syscall(SYS_clock_gettime, clock, time);
    if (failed == 0 && set && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        int64_t nanos = in_nanos(time) + ahead(time);
        time->tv_sec = nanos / 1000000000;
        time->tv_nsec = nanos % 1000000000;
    }
    return (int)failed;
}

int gettimeofday(struct timeval *restrict time, void *restrict zone) {
    struct timespec now;
    (void)zone;
    clock_gettime(CLOCK_REALTIME, &now);
    time->tv_sec = now.tv_sec;
    time->tv_usec = now.tv_nsec / 1000;
    return 0;
}

time_t time(time_t *out) {
    struct timespec now;
    clock_gettime(CLOCK_REALTIME, &now);
    if (out) *out = now.tv_sec;
    return now.tv_sec;
}

/* A wait ends by the wall clock, unless its condition variable has another clock. Without the shift it would end at
 * once, or far too late. Only times of the wall clock are that far from zero, so these are shifted back. */
int pthread_cond_timedwait(pthread_cond_t *restrict condition, pthread_mutex_t *restrict mutex,
                           const struct timespec *restrict end) {
    static int (*volatile original)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *);
    struct timespec until = *end, real;
    if (!original) {
        /* The oldest version of this function expects condition variables of another layout. */
        void *found = dlvsym(RTLD_NEXT, "pthread_cond_timedwait", "GLIBC_2.3.2");
        if (!found) found = dlsym(RTLD_NEXT, "pthread_cond_timedwait");
        original = (int (*)(pthread_cond_t *, pthread_mutex_t *, const struct timespec *))found;
    }
    if (set && until.tv_sec > 1000000000) {
        syscall(SYS_clock_gettime, CLOCK_REALTIME, &real);
        int64_t nanos = in_nanos(&until) - ahead(&real);
        until.tv_sec = nanos / 1000000000;
        until.tv_nsec = nanos % 1000000000;
    }
    return original(condition, mutex, &until);
}
