// Preloaded into a node: makes its writes and syncs hang, fail or slow down, while the file system shows free space.
//
// The file named by DISK_FAULT_FILE holds "hang", "fsync-hang", "quota", "slow" or "delayed-fsync", a space, and a
// substring. While that file exists, the fault applies to every file below DISK_FAULT_DIR whose path contains the
// substring. The last two faults add DISK_FAULT_DELAY_MS to each call.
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

// Returns the first letter of the fault that currently applies to a descriptor, or 0.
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
static int apply_fault(int descriptor, int is_sync) {
    char fault;
    while ((fault = fault_of(descriptor)) == 'h' || (fault == 'f' && is_sync)) usleep(POLL_US);
    if (fault == 's' || (fault == 'd' && is_sync)) usleep(1000 * atoi(getenv("DISK_FAULT_DELAY_MS")));
    return fault == 'q';
}

ssize_t pwrite64(int descriptor, const void *bytes, size_t length, off64_t offset) {
    if (apply_fault(descriptor, 0)) {
        errno = EDQUOT;
        return -1;
    }
    return ((typeof(&pwrite64))dlsym(RTLD_NEXT, "pwrite64"))(descriptor, bytes, length, offset);
}

int fsync(int descriptor) {
    apply_fault(descriptor, 1);
    return ((typeof(&fsync))dlsym(RTLD_NEXT, "fsync"))(descriptor);
}

int fdatasync(int descriptor) {
    apply_fault(descriptor, 1);
    return ((typeof(&fdatasync))dlsym(RTLD_NEXT, "fdatasync"))(descriptor);
}
