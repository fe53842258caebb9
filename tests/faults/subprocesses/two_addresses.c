/* A preload library that resolves cluster.test to 127.0.0.2 and 127.0.0.3, in that order. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <string.h>

typedef int Lookup(const char *, const char *, const struct addrinfo *, struct addrinfo **);

int getaddrinfo(const char *name, const char *port, const struct addrinfo *hints,
                struct addrinfo **found) {
  Lookup *original = (Lookup *)dlsym(RTLD_NEXT, "getaddrinfo");
  if (!name || strcmp(name, "cluster.test")) return original(name, port, hints, found);
  int error = original("127.0.0.2", port, hints, found);
  return error ? error : original("127.0.0.3", port, hints, &(*found)->ai_next);
}
