/* The official library connects only inside a call that needs a server. The bundled one does so by
 * itself, so its copy is loaded behind this `connect`, which refuses unless such a call is running.
 * A call on any of the process's sessions counts. */
#define _GNU_SOURCE
#include <errno.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static _Atomic int calls;

void gate_count_calls(int change) { calls += change; }

int connect(int socket, const struct sockaddr *address, socklen_t length) {
  if (calls > 0) return syscall(SYS_connect, socket, address, length);
  errno = ECONNREFUSED;
  return -1;
}

/* It also reads only one protocol version, so this corrupts the other's frames, except in TLS. */
ssize_t recv(int socket, void *buffer, size_t capacity, int flags) {
  ssize_t size = syscall(SYS_recvfrom, socket, buffer, capacity, flags, NULL, NULL);
  const char *foreign = GENERATION == 1 ? "NXEL" : "NXSM";
  for (char *found; size > 0 && (found = memmem(buffer, size, foreign, 4));) *found = '?';
  return size;
}
