// Usage: slow_syncs FILE COMMAND...
//
// Becomes COMMAND, and delays each of its syncs by the milliseconds that FILE holds at that time. The kernel reports the
// syncs to a child process: see seccomp_unotify(2). A preloaded library would miss those of Go and of static binaries, and a
// tracer that attaches later would slow down all other system calls, too. This needs Linux 5.19.
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char *delay_file;
static int listener;

static int listen_to_syncs(void) {
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {.len = sizeof rules / sizeof *rules, .filter = rules};
    // As on a real disk, a signal with a handler does not interrupt the wait.
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0) return -1;
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
}

static unsigned delay_ms(void) {
    unsigned ms;
    FILE *file = fopen(delay_file, "r");
    if (!file || fscanf(file, "%u", &ms) != 1) errx(1, "cannot read a number from %s", delay_file);
    fclose(file);
    return ms;
}

static void *continue_later(void *response) {
    usleep(1000 * delay_ms());
    // This fails only if the command has ended.
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, response);
    free(response);
    return NULL;
}

// Each sync gets a thread, so that the delays of concurrent syncs do not add up.
static _Noreturn void delay_syncs(void) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    for (;;) {
        struct seccomp_notif call = {0};
        if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) != 0) {
            if (errno == EINTR || errno == ENOENT) continue;
            err(1, "cannot receive a sync");
        }
        struct seccomp_notif_resp *response = malloc(sizeof *response);
        if (!response) err(1, "cannot delay a sync");
        *response = (struct seccomp_notif_resp){.id = call.id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};

        pthread_t thread;
        if (pthread_create(&thread, NULL, continue_later, response) != 0) errx(1, "cannot start a thread");
        pthread_detach(thread);
    }
}

int main(int count, char **arguments) {
    if (count < 3) errx(2, "usage: slow_syncs FILE COMMAND...");
    delay_file = arguments[1];
    listener = listen_to_syncs();
    if (listener < 0) err(1, "cannot intercept syncs");

    pid_t child = fork();
    if (child < 0) err(1, "cannot fork");
    if (child == 0) delay_syncs();
    execvp(arguments[2], arguments + 2);
    err(1, "cannot run %s", arguments[2]);
}
