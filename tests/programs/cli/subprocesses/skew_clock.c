/* A preload library that skews the system clock by SKEW_S seconds. */

#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
int clock_gettime(clockid_t id, struct timespec *time) {
  static int (*original)(clockid_t, struct timespec *);
  if (!original)
    original = (int (*)(clockid_t, struct timespec *))dlsym(RTLD_NEXT, "clock_gettime");
  int result = original(id, time);
  if (id == CLOCK_REALTIME) time->tv_sec += atol(getenv("SKEW_S"));
  return result;
}
