/* Preloaded into a node by clocks.rs: adds the seconds in the file CLOCK_SHIFT to its wall clock. Monotonic clocks are unchanged. */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static int file = -1;

__attribute__((constructor)) static void open_shift(void) {
    file = open(getenv("CLOCK_SHIFT"), O_RDONLY);
    if (file < 0)
        abort();
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int64_t seconds;
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && clock == CLOCK_REALTIME && pread(file, &seconds, sizeof seconds, 0) == sizeof seconds)
        now->tv_sec += seconds;
    return result;
}
