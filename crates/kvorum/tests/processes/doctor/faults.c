/* Loaded into a member with LD_PRELOAD. While the files $FAULTS.fsync and $FAULTS.clock hold a number, each fsync takes so
 * many ms, and the wall clock is so many ms ahead. Otherwise an fsync returns at once, however slow the real disk is. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

static long planted(const char *kind) {
    char path[4096], text[32] = {0};
    snprintf(path, sizeof path, "%s.%s", getenv("FAULTS"), kind);
    int file = open(path, O_RDONLY | O_CLOEXEC);
    if (file < 0) return 0;
    long length = read(file, text, sizeof text - 1);
    close(file);
    return length > 0 ? atol(text) : 0;
}

int fsync(int file) {
    (void)file;
    long ms = planted("fsync");
    if (ms > 0) usleep(ms * 1000);
    return 0;
}

int fdatasync(int file) { return fsync(file); }

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += planted("clock") / 1000;
    return result;
}
