// Resolves `store.test` to the addresses in the file `addresses`. While the file `slow` exists, that takes as long as with
// a dead first name server. The file `stuck` makes one lookup take a minute.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **result) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (!name || strcmp(name, "store.test")) return real(name, service, hints, result);
    if (!access("slow", F_OK)) usleep(5050000);
    if (!unlink("stuck")) sleep(60);
    FILE *file = fopen("addresses", "re");
    if (!file) return EAI_NONAME;
    char address[64];
    while (fscanf(file, "%63s", address) == 1 && !real(address, service, hints, result)) {
        while (*result) result = &(*result)->ai_next;
    }
    fclose(file);
    return 0;
}
