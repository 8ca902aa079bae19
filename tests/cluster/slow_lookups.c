// Preloaded into a node: while the file named by SLOW_LOOKUPS_FILE exists, each host name lookup takes 5 s. That is how
// long the system waits for a name server that is down before it asks the next one.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdlib.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    if (access(getenv("SLOW_LOOKUPS_FILE"), F_OK) == 0) sleep(5);
    return ((typeof(&getaddrinfo))dlsym(RTLD_NEXT, "getaddrinfo"))(name, service, hints, result);
}
