// With LD_PRELOAD, makes Rust's `available_parallelism` return CORES. `.ci/full cores` builds it.
//
// That function returns the lower of the affinity mask's size and the cgroup's CPU quota, so this library replaces the
// first and hides the second. The kernel still enforces both.
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE // would define `open64` inline
#include <errno.h>
#include <fcntl.h>
#include <sched.h>
#include <stdarg.h>
#include <string.h>

int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *set) {
    (void)pid;
    CPU_ZERO_S(size, set);
    for (int core = 0; core < CORES; core++) CPU_SET_S(core, size, set);
    return 0;
}

// Is this the CPU quota of cgroup v2 or v1? Memory limits stay visible.
static int is_cpu_quota(const char *path) {
    const char *name = strrchr(path, '/');
    return name && (strcmp(name, "/cpu.max") == 0 || strcmp(name, "/cpu.cfs_quota_us") == 0);
}

int open64(const char *path, int flags, ...) {
    if (is_cpu_quota(path)) {
        errno = ENOENT;
        return -1;
    }
    mode_t mode = 0;
    if ((flags & O_CREAT) || (flags & O_TMPFILE) == O_TMPFILE) {
        va_list rest;
        va_start(rest, flags);
        mode = va_arg(rest, mode_t);
        va_end(rest);
    }
    return openat64(AT_FDCWD, path, flags, mode);
}
