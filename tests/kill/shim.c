// Loaded with LD_PRELOAD. It appends each change and each sync below $KILL_ROOT to the file $KILL_TRACE, and kills the
// process when $KILL_AFTER lines have matched the regular expression $KILL_AT. operations.py reads the trace.
//
// A sync is no point for a kill, because the next process would see the same files. Of consecutive writes to one file, only
// the first one is. The count is in the file $KILL_COUNT, so that it goes on when a member restarts itself.
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <regex.h>
#include <signal.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

static const char *root;
static int trace;
static regex_t kill_at;
static long kill_after;
static _Atomic long *matches;

// Held during each watched operation, so that the trace has the true order, and no change follows the kill.
static pthread_mutex_t order = PTHREAD_MUTEX_INITIALIZER;
static __thread char previous_line[3 * PATH_MAX];

struct operation {
    bool is_watched;
    char path[PATH_MAX];
    // The old path of a rename.
    char source[PATH_MAX];
};

static void path_of_descriptor(char *whole, int file) {
    char link[40];
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    ssize_t length = readlink(link, whole, PATH_MAX - 1);
    whole[length < 0 ? 0 : length] = 0;
}

// Resolves the links in all but the last component, so that an entry has the same path as a descriptor of it.
static void path_of_entry(char *whole, int dir, const char *path) {
    const char *slash = strrchr(path, '/');
    const char *name = slash ? slash + 1 : path;
    snprintf(whole, PATH_MAX, "%.*s.", (int)(name - path), path);
    int parent = syscall(SYS_openat, dir, whole, O_PATH | O_CLOEXEC);
    path_of_descriptor(whole, parent);
    close(parent);
    size_t length = strlen(whole);
    if (*name) snprintf(whole + length, PATH_MAX - length, "/%s", name);
}

// Without a path, the operation is on the descriptor itself. `end` must follow.
static void begin(struct operation *it, int file, const char *path) {
    if (path)
        path_of_entry(it->path, file, path);
    else
        path_of_descriptor(it->path, file);
    it->source[0] = 0;
    it->is_watched = root && strncmp(it->path, root, strlen(root)) == 0;
    if (it->is_watched) pthread_mutex_lock(&order);
}

static const char *relative(const char *path) {
    const char *rest = path + strlen(root);
    return *rest ? rest + 1 : ".";
}

static void record(const struct operation *it, const char *kind) {
    char line[sizeof previous_line];
    const char *source = *it->source ? relative(it->source) : "";
    int length = snprintf(line, sizeof line, "%d\t%s\t%s\t%s\n", gettid(), kind, relative(it->path), source);
    if (strcmp(kind, "write") == 0 && strcmp(line, previous_line) == 0) return;
    strcpy(previous_line, line);
    if (syscall(SYS_write, trace, line, length) != length) abort();
    if (*matches < kill_after && regexec(&kill_at, line, 0, NULL, 0) == 0 && ++*matches == kill_after) raise(SIGKILL);
}

static long end(const struct operation *it, const char *kind, long result) {
    if (!it->is_watched) return result;
    if (result >= 0) record(it, kind);
    pthread_mutex_unlock(&order);
    return result;
}

// Makes the system call in the last arguments, as an operation of this kind on `file` and `path`.
#define WATCHED(kind, file, path, ...)        \
    ({                                        \
        struct operation it;                  \
        begin(&it, file, path);               \
        end(&it, kind, syscall(__VA_ARGS__)); \
    })

static int open_file(int dir, const char *path, int flags, va_list rest) {
    int mode = (flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(rest, int) : 0;
    bool creates = (flags & O_CREAT) && faccessat(dir, path, F_OK, 0) != 0;
    if (!creates && !(flags & O_TRUNC)) return syscall(SYS_openat, dir, path, flags, mode);
    return WATCHED(creates ? "create" : "truncate", dir, path, SYS_openat, dir, path, flags, mode);
}

int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int file = open_file(AT_FDCWD, path, flags, rest);
    va_end(rest);
    return file;
}

int openat64(int dir, const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int file = open_file(dir, path, flags, rest);
    va_end(rest);
    return file;
}

ssize_t write(int file, const void *data, size_t bytes) { return WATCHED("write", file, NULL, SYS_write, file, data, bytes); }

ssize_t writev(int file, const struct iovec *parts, int count) {
    return WATCHED("write", file, NULL, SYS_writev, file, parts, count);
}

ssize_t pwrite64(int file, const void *data, size_t bytes, off64_t offset) {
    return WATCHED("write", file, NULL, SYS_pwrite64, file, data, bytes, offset);
}

ssize_t copy_file_range(int from, off64_t *from_at, int to, off64_t *to_at, size_t bytes, unsigned flags) {
    return WATCHED("write", to, NULL, SYS_copy_file_range, from, from_at, to, to_at, bytes, flags);
}

ssize_t sendfile64(int to, int from, off64_t *from_at, size_t bytes) {
    return WATCHED("write", to, NULL, SYS_sendfile, to, from, from_at, bytes);
}

int ftruncate64(int file, off64_t bytes) { return WATCHED("truncate", file, NULL, SYS_ftruncate, file, bytes); }

// A kill loses no write, so no sync has to reach the disk.
int fsync(int file) {
    struct operation it;
    begin(&it, file, NULL);
    return end(&it, "sync", 0);
}

int fdatasync(int file) { return fsync(file); }

int mkdir(const char *path, mode_t mode) { return WATCHED("create", AT_FDCWD, path, SYS_mkdirat, AT_FDCWD, path, mode); }

int symlink(const char *target, const char *path) {
    return WATCHED("create", AT_FDCWD, path, SYS_symlinkat, target, AT_FDCWD, path);
}

int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags) {
    return WATCHED("create", to_dir, to, SYS_linkat, from_dir, from, to_dir, to, flags);
}

int unlinkat(int dir, const char *path, int flags) { return WATCHED("remove", dir, path, SYS_unlinkat, dir, path, flags); }

int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }

int rmdir(const char *path) { return unlinkat(AT_FDCWD, path, AT_REMOVEDIR); }

int rename(const char *from, const char *to) {
    struct operation it;
    begin(&it, AT_FDCWD, to);
    path_of_entry(it.source, AT_FDCWD, from);
    return end(&it, "rename", syscall(SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0));
}

__attribute__((constructor)) static void load(void) {
    trace = open64(getenv("KILL_TRACE"), O_WRONLY | O_APPEND | O_CLOEXEC);
    int count = open64(getenv("KILL_COUNT"), O_RDWR | O_CLOEXEC);
    matches = mmap(NULL, sizeof *matches, PROT_READ | PROT_WRITE, MAP_SHARED, count, 0);
    if (trace < 0 || matches == MAP_FAILED) abort();
    if (regcomp(&kill_at, getenv("KILL_AT"), REG_EXTENDED | REG_NOSUB) != 0) abort();
    close(count);
    kill_after = atol(getenv("KILL_AFTER"));
    root = getenv("KILL_ROOT");
}
