// Preloaded into a node: makes its writes and syncs hang, fail or slow down, while the file system shows free space.
//
// The file that DISK_FAULT_FILE names holds "hang", "quota" or "slow", a space, and a text. The fault applies to the files below
// DISK_FAULT_DIR whose path contains that text, for as long as the file exists.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define POLL_US 20000
#define SLOW_US 150000

// The first letter of the fault that applies to a descriptor now, or 0.
static char fault_of(int descriptor) {
    char fault[256] = {0}, link[64], path[PATH_MAX] = {0};
    int control = open(getenv("DISK_FAULT_FILE"), O_RDONLY | O_CLOEXEC);
    if (control < 0) return 0;
    ssize_t length = read(control, fault, sizeof fault - 1);
    close(control);
    const char *text = strchr(fault, ' '), *directory = getenv("DISK_FAULT_DIR");
    snprintf(link, sizeof link, "/proc/self/fd/%d", descriptor);
    if (length <= 0 || !text || readlink(link, path, sizeof path - 1) < 0) return 0;
    return strncmp(path, directory, strlen(directory)) == 0 && strstr(path, text + 1) ? fault[0] : 0;
}

// Waits as the fault requires; returns whether the quota is exceeded.
static int meet_fault(int descriptor) {
    char fault;
    while ((fault = fault_of(descriptor)) == 'h') usleep(POLL_US);
    if (fault == 's') usleep(SLOW_US);
    return fault == 'q';
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
    if (meet_fault(descriptor)) {
        errno = EDQUOT;
        return -1;
    }
    return ((typeof(&pwrite64))dlsym(RTLD_NEXT, "pwrite64"))(descriptor, bytes, length, offset);
}

int fsync(int descriptor) {
    meet_fault(descriptor);
    return ((typeof(&fsync))dlsym(RTLD_NEXT, "fsync"))(descriptor);
}

int fdatasync(int descriptor) {
    meet_fault(descriptor);
    return ((typeof(&fdatasync))dlsym(RTLD_NEXT, "fdatasync"))(descriptor);
}
