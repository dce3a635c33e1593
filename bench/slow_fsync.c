// Preloaded into a member, this delays each fsync by SLOW_FSYNC_MICROS. A tracer would slow down the other threads, too.
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int slowly(long call, int file) {
    const char *micros = getenv("SLOW_FSYNC_MICROS");
    usleep(micros ? atoi(micros) : 0);
    return syscall(call, file);
}

int fsync(int file) { return slowly(SYS_fsync, file); }
int fdatasync(int file) { return slowly(SYS_fdatasync, file); }
