/* LD_PRELOAD library that delays every fsync and fdatasync, like a cloud volume.
 *
 * The delay is 2 ms, or the number of microseconds in the file that SLOW_SYNC_FILE names. A waiting call rereads that
 * file, so lowering the number ends a stall. Replace the file atomically. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { DEFAULT_MICROS = 2000, POLL_MICROS = 50000 };

static long long delay_micros(void) {
    const char *path = getenv("SLOW_SYNC_FILE");
    if (!path) return DEFAULT_MICROS;
    long long micros;
    FILE *file = fopen(path, "re");
    if (!file || fscanf(file, "%lld", &micros) != 1) {
        fprintf(stderr, "slow_sync: cannot read a delay from %s\n", path);
        abort();
    }
    fclose(file);
    return micros;
}

static long long now_micros(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000LL + now.tv_nsec / 1000;
}

static int delayed(long call, int fd) {
    long long start = now_micros(), left;
    while ((left = start + delay_micros() - now_micros()) > 0) usleep(left < POLL_MICROS ? left : POLL_MICROS);
    return (int)syscall(call, fd);
}

int fsync(int fd) { return delayed(SYS_fsync, fd); }
int fdatasync(int fd) { return delayed(SYS_fdatasync, fd); }
