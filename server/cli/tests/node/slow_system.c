/* Preloaded into a node by slow_system.rs. The files in the directory FAULTS make syncs, saves and name lookups slow or fail. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

static int faults = -1;

__attribute__((constructor)) static void open_faults(void) {
    faults = open(getenv("FAULTS"), O_RDONLY);
}

static int is_set(const char *fault) {
    return faccessat(faults, fault, F_OK, 0) == 0;
}

static void hang_while(const char *fault) {
    while (is_set(fault)) {
        close(openat(faults, "is-hanging", O_CREAT | O_WRONLY, 0600));
        usleep(5000);
    }
}

int fdatasync(int file) {
    hang_while("syncs-hang");
    return syscall(SYS_fdatasync, file);
}

ssize_t write(int file, const void *bytes, size_t count) {
    char link[32], path[512] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    if (is_set("saves-are-slow") && readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".rdb.part")) {
        usleep(100000);
        count = count < 4096 ? count : 4096;
    }
    return syscall(SYS_write, file, bytes, count);
}

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **found) {
    if (host && strcmp(host, "node.test") == 0) {
        hang_while("lookups-hang");
        if (is_set("lookups-fail"))
            return EAI_AGAIN;
        host = "127.0.0.1";
    }
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    return real(host, port, hints, found);
}
