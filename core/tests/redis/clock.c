/* Preloaded into a redis-server by the tests: replaces its wall clock with the microsecond count in CLOCK_FILE, so that
   keys expire at the same time in Redis and in Steadfast. The monotonic clock is unchanged. */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/time.h>

static const volatile uint64_t *micros;

__attribute__((constructor)) static void open_clock(void) {
    int file = open(getenv("CLOCK_FILE"), O_RDONLY);
    void *page = mmap(NULL, sizeof *micros, PROT_READ, MAP_SHARED, file, 0);
    if (file < 0 || page == MAP_FAILED)
        abort();
    micros = page;
}

int gettimeofday(struct timeval *now, void *zone) {
    uint64_t time = *micros;
    (void)zone;
    now->tv_sec = time / 1000000;
    now->tv_usec = time % 1000000;
    return 0;
}
