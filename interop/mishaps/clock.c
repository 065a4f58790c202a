/* Preloaded: the wall clock is off by as many seconds as the link named by CLOCK_STEP says. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t id, struct timespec *now) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int result = real(id, now);
    if (result == 0 && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) {
        const char *link = getenv("CLOCK_STEP");
        char seconds[24] = "";
        int error = errno;
        if (link && readlink(link, seconds, sizeof seconds - 1) > 0) now->tv_sec += atol(seconds);
        errno = error;
    }
    return result;
}
