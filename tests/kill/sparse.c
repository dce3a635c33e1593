// Loaded with LD_PRELOAD. It makes `fallocate` extend a file without reserving space, because a tmpfs would clear over
// 100 MiB of memory for each new log. kvorum makes that call without the C library, so a seccomp filter has to trap it.
// On other processors, or without seccomp, the test is only slower.
#ifdef __x86_64__
#define _GNU_SOURCE
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static long extend(int file, off_t bytes) {
    struct stat status;
    if (fstat(file, &status) != 0) return -errno;
    if (status.st_size < bytes && syscall(SYS_ftruncate, file, bytes) != 0) return -errno;
    return 0;
}

static void emulate_fallocate(int signal, siginfo_t *info, void *context) {
    greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
    off_t offset = registers[REG_RDX];
    off_t bytes = registers[REG_R10];
    registers[REG_RAX] = extend(registers[REG_RDI], offset + bytes);
}

__attribute__((constructor)) static void load(void) {
    // Only mode 0 is trapped: the other modes do more than extend the file.
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fallocate, 0, 3),
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, args[1])),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, 0, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_TRAP),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    struct sigaction action = {.sa_sigaction = emulate_fallocate, .sa_flags = SA_SIGINFO};
    sigaction(SIGSYS, &action, NULL);
    prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
    prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter);
}
#endif
