/* Gives every process the same random bytes, until the file that LOCKATTR_TEST_RESTORED names exists. */
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t getrandom(void *buffer, size_t length, unsigned flags) {
    static __thread uint64_t state;
    if (access(getenv("LOCKATTR_TEST_RESTORED"), F_OK) == 0) return syscall(SYS_getrandom, buffer, length, flags);

    /* Each thread has its own sequence, so the scheduler does not decide who gets which bytes. */
    if (state == 0) {
        char name[16] = {0};
        prctl(PR_GET_NAME, name);
        for (size_t i = 0; i < sizeof name; i++) state = state * 131 + name[i];
    }
    for (size_t i = 0; i < length; i++) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        ((uint8_t *)buffer)[i] = state >> 56;
    }
    return length;
}
