/* Helpers for the C hosts. A failed check prints one line to stderr and exits with status 1. */
#ifndef HOST_H
#define HOST_H

#include "nervix_client.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define TIMEOUT_MS 120000

static inline void fail(int line, const char *message) {
  fprintf(stderr, "host: line %d: %s\n", line, message);
  exit(1);
}

#define CHECK(condition) \
  do { \
    if (!(condition)) { \
      fail(__LINE__, #condition); \
    } \
  } while (0)

/* Expands a string literal to a pointer and a length, excluding the terminator. */
#define TEXT(literal) (const uint8_t *)(literal), sizeof(literal) - 1

static inline void succeed(int line, nx_error *error) {
  if (error != NULL) {
    const uint8_t *message = NULL;
    size_t message_len = 0;
    nx_error_message(error, &message, &message_len);
    fprintf(stderr, "host: line %d: error %d: %.*s\n", line, (int)nx_error_kind_of(error),
            (int)message_len, (const char *)message);
    nx_error_free(error);
    exit(1);
  }
}

#define SUCCEED(call) succeed(__LINE__, (call))

/* Checks an error's kind and message, then frees it. Returns whether it had a reference. */
static inline bool expect(int line, nx_error *error, nx_error_kind kind) {
  const uint8_t *message = NULL, *reference = NULL;
  size_t message_len = 0, reference_len = 0;
  bool has_reference;
  if (error == NULL) {
    fail(line, "the call succeeded");
  }
  nx_error_message(error, &message, &message_len);
  if (nx_error_kind_of(error) != kind) {
    fprintf(stderr, "host: line %d: error %d, not %d: %.*s\n", line, (int)nx_error_kind_of(error),
            (int)kind, (int)message_len, (const char *)message);
    exit(1);
  }
  if (message_len == 0 || memchr(message, '\n', message_len) != NULL) {
    fail(line, "the error message must be one line");
  }
  has_reference = nx_error_execution_reference(error, &reference, &reference_len);
  if (has_reference && (reference_len == 0 || reference_len > 128)) {
    fail(line, "the reference must be 1 to 128 bytes");
  }
  nx_error_free(error);
  return has_reference;
}

#define EXPECT(kind, call) expect(__LINE__, (call), (kind))

static inline bool string_equals(const uint8_t *text, size_t text_len, const char *expected) {
  return text_len == strlen(expected) && memcmp(text, expected, text_len) == 0;
}

/* Accepts both protocol versions. */
static inline bool is_server_frame(const uint8_t *frame, size_t frame_len) {
  return frame_len > 8 && (memcmp(frame + 4, "NXSM", 4) == 0 || memcmp(frame + 4, "NXEL", 4) == 0);
}

static inline nx_cancel *new_deadline(void) {
  nx_cancel *cancel = NULL;
  SUCCEED(nx_cancel_with_deadline(TIMEOUT_MS, &cancel));
  return cancel;
}

/* Prepares and runs one command once. */
static inline nx_outcome *run(nx_session *session, const char *query) {
  nx_execution *execution = NULL;
  nx_outcome *outcome = NULL;
  nx_cancel *cancel = new_deadline();
  SUCCEED(nx_session_prepare(session, (const uint8_t *)query, strlen(query), NULL, &execution));
  SUCCEED(nx_session_execute(session, execution, cancel, &outcome));
  nx_execution_free(execution);
  nx_cancel_free(cancel);
  return outcome;
}

/* Runs one command, which must complete. */
static inline void command(nx_session *session, const char *query) {
  nx_outcome *outcome = run(session, query);
  CHECK(nx_outcome_disposition(outcome) == NX_DISPOSITION_COMPLETED);
  nx_outcome_free(outcome);
}

#endif
