/* Preloaded into a node, to imitate platforms that the tests' machine is not. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

/* With NO_DIRECTORY_SYNC, directories cannot be synced, as on some network mounts. */
int fsync(int fd) {
    struct stat status;
    if (getenv("NO_DIRECTORY_SYNC") && fstat(fd, &status) == 0 && S_ISDIR(status.st_mode)) {
        errno = EINVAL;
        return -1;
    }
    return ((int (*)(int))dlsym(RTLD_NEXT, "fsync"))(fd);
}

/* With CGROUP_FILES, the files of the control group are those in that directory. */
int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    char own[4096];
    const char *directory = getenv("CGROUP_FILES");
    if (directory && strstr(path, "/cgroup")) {
        snprintf(own, sizeof own, "%s%s", directory, strrchr(path, '/'));
        path = own;
    }
    return ((int (*)(const char *, int, ...))dlsym(RTLD_NEXT, "open64"))(path, flags, mode);
}
