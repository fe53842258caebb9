/* Where the official library is known to differ from the bundled one. See imitation.py. */
#define _GNU_SOURCE
#include <ctype.h>
#include <dlfcn.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define nx_session_connect connect_of_generation_1
#include "nervix_client_ext.h"
#undef nx_session_connect

#if GENERATION == 3
#define nx_schema_branch nx_schema_parametrizer
#endif

#define DAY_MS 86400000
#define MAX_URL 512
#define MAX_EVENTS 32
#define MAX_EVENT_BYTES (2 << 20)

/* The high bits of a pointer: the number of forks before it was created, two flags, and the
 * kind that an error pretends to have. */
#define FORKS_SHIFT 48
#define TAG ((uintptr_t)1 << 54)
#define OVERFLOW_TAG ((uintptr_t)1 << 55)
#define KIND_SHIFT 56

static void *base;
static void (*count_calls)(int);
static uintptr_t forks;

static pthread_mutex_t entries_lock = PTHREAD_MUTEX_INITIALIZER;

static void count_fork(void) {
  forks++;
  pthread_mutex_init(&entries_lock, NULL);
}

static void *lookup(const char *name) { return dlsym(base, name); }

__attribute__((constructor)) static void load_base(void) {
  base = dlopen(BASE, RTLD_NOW | RTLD_LOCAL | RTLD_DEEPBIND);
  if (base == NULL) abort();
  count_calls = lookup("gate_count_calls");
  pthread_atfork(NULL, NULL, count_fork);
}

static void *tag(const void *pointer) {
  return pointer ? (void *)((uintptr_t)pointer | TAG | forks << FORKS_SHIFT) : NULL;
}

static void *untag(const void *pointer) {
  if (pointer == NULL) return NULL;
  if (!((uintptr_t)pointer & TAG)) {
    fputs("imitation: received an object of another library\n", stderr);
    abort();
  }
  /* A forked child has none of the threads that would end the call. */
  while (((uintptr_t)pointer & (TAG - 1)) >> FORKS_SHIFT != forks) pause();
  return (void *)((uintptr_t)pointer & (((uintptr_t)1 << FORKS_SHIFT) - 1));
}

#include "forwarders.h"

/* Errors have no constructor, so these provoke them. */

static nx_error *invalid_argument(void) { return base_nx_cancel_with_deadline(1, NULL); }

/* CANCELLED or DEADLINE if the token has expired, and otherwise CONNECT. */
static nx_error *connect_error(const nx_cancel *cancel) {
  static const uint8_t server[] = "http://127.0.0.1:1";
  nx_session *out;
  return base_nx_session_connect(
      server, sizeof server - 1, NULL, 0, NULL, 0, NULL, 0, cancel, &out);
}

static bool starts_with(const uint8_t *text, size_t length, const char *prefix) {
  return length >= strlen(prefix) && memcmp(text, prefix, strlen(prefix)) == 0;
}

nx_error *nx_cancel_with_deadline(uint64_t millis, nx_cancel **out) {
  return millis > DAY_MS ? invalid_argument() : base_nx_cancel_with_deadline(millis, out);
}

nx_error *nx_fields_add(nx_fields *fields, const uint8_t *name, size_t name_len, int32_t type,
    uint32_t length, bool nullable, bool sensitive) {
  uint8_t lower[name_len + 1];
  for (size_t index = 0; index < name_len; index++) lower[index] = tolower(name[index]);
  return base_nx_fields_add(fields, lower, name_len, type, length, nullable, sensitive);
}

/* With an expired token, closing does not begin. */

static nx_error *token_error(const nx_cancel *cancel) {
  nx_error *error = connect_error(cancel);
  if (base_nx_error_kind_of(error) != NX_ERROR_CONNECT) return error;
  base_nx_error_free(error);
  return NULL;
}

nx_error *nx_producer_close(const nx_producer *producer, const nx_cancel *cancel) {
  nx_error *error = token_error(cancel);
  return error ? error : base_nx_producer_close(producer, cancel);
}

nx_error *nx_consumer_close(const nx_consumer *consumer, const nx_cancel *cancel) {
  nx_error *error = token_error(cancel);
  return error ? error : base_nx_consumer_close(consumer, cancel);
}

/* Nothing specifies the first submission identity. Here it is 0, and in the base library 1. */

nx_error *nx_producer_submit(
    const nx_producer *producer, const nx_batch *batch, const nx_cancel *cancel, uint64_t *id) {
  uint64_t inner;
  nx_error *error = base_nx_producer_submit(producer, batch, cancel, &inner);
  if (error == NULL) *id = inner - 1;
  return error;
}

nx_error *nx_producer_submit_ipc(const nx_producer *producer, const uint8_t *ipc, size_t ipc_len,
    const nx_cancel *cancel, uint64_t *id) {
  uint64_t inner;
  nx_error *error = base_nx_producer_submit_ipc(producer, ipc, ipc_len, cancel, &inner);
  if (error == NULL) *id = inner - 1;
  return error;
}

nx_error *nx_producer_rejoin(const nx_producer *producer, uint64_t id, const nx_cancel *cancel,
    nx_submission_outcome **out) {
  return base_nx_producer_rejoin(producer, id + 1, cancel, out);
}

nx_error *nx_producer_release(
    const nx_producer *producer, uint64_t id, nx_submission_outcome **out) {
  return base_nx_producer_release(producer, id + 1, out);
}

nx_error *nx_producer_pending(
    const nx_producer *producer, uint64_t *ids, bool *resolved, size_t capacity, size_t *count) {
  nx_error *error = base_nx_producer_pending(producer, ids, resolved, capacity, count);
  for (size_t index = 0; !error && ids && index < capacity && index < *count; index++) ids[index]--;
  return error;
}

/* A call fails once no server was reachable for the retry timeout, whatever an earlier run of its
 * command has done. The error is DEADLINE if that time ends during the first attempt to reconnect.
 * A test sets the number of failures and their kind instead of waiting that long. */
int imitation_outages;
int imitation_outage_kind = NX_ERROR_CONNECT;

static bool in_outage(void) { return imitation_outages > 0 && imitation_outages--; }

static nx_error *outage_error(void) {
  uintptr_t kind = imitation_outage_kind;
  return (nx_error *)((uintptr_t)connect_error(NULL) | kind << KIND_SHIFT);
}

nx_error_kind nx_error_kind_of(const nx_error *error) {
  nx_error_kind kind = base_nx_error_kind_of(error);
  return (uintptr_t)error >> KIND_SHIFT ? (uintptr_t)error >> KIND_SHIFT : kind;
}

nx_error *nx_session_next_clock_event(
    nx_session *session, const nx_cancel *cancel, nx_clock_event **out) {
  return in_outage() ? outage_error() : base_nx_session_next_clock_event(session, cancel, out);
}

nx_error *nx_consumer_next(
    const nx_consumer *consumer, const nx_cancel *cancel, nx_delivery **out) {
  return in_outage() ? outage_error() : base_nx_consumer_next(consumer, cancel, out);
}

/* The queue of each subscription is small, and loses its rows with the connection. So it does an
 * unread overflow, and a subscription that has overflowed is neither restored nor reported as
 * interrupted. Only a read can observe the queue, so each read first applies these rules to the
 * events that the base library holds. */

typedef struct entry {
  struct entry *next;
  const nx_session *session;
  /* NULL marks a subscription whose delivery has ended with an overflow. */
  nx_event *event;
  size_t size;
  char name[256];
} entry;

static entry *entries;

nx_event_kind nx_event_kind_of(const nx_event *event) {
  nx_event_kind kind = base_nx_event_kind_of(event);
  return (uintptr_t)event & OVERFLOW_TAG ? NX_EVENT_CONSUMER_OVERFLOW : kind;
}

uint64_t nx_event_row_count(const nx_event *event) {
  return (uintptr_t)event & OVERFLOW_TAG ? 0 : base_nx_event_row_count(event);
}

nx_event *nx_event_retain(nx_event *event) {
  base_nx_event_retain(event);
  return event;
}

static bool is_mark(const entry *each) { return each->event == NULL; }
static bool is_event(const entry *each) { return each->event != NULL; }
static bool is_rows(const entry *each) { return each->size > 0; }
static bool is_overflow(const entry *each) { return (uintptr_t)each->event & OVERFLOW_TAG; }
static bool is_any(const entry *each) { return true; }

static bool belongs(const entry *each, const nx_session *session, const char *name) {
  return each->session == session && (name == NULL || strcmp(each->name, name) == 0);
}

static void drop(const nx_session *session, const char *name, bool (*matches)(const entry *)) {
  for (entry **link = &entries, *each; (each = *link) != NULL;) {
    if (belongs(each, session, name) && matches(each)) {
      *link = each->next;
      base_nx_event_release(each->event);
      free(each);
    } else {
      link = &each->next;
    }
  }
}

static void append(entry added) {
  entry **link = &entries;
  while (*link != NULL) link = &(*link)->next;
  *link = malloc(sizeof added);
  **link = added;
}

static void enqueue(const nx_session *session, nx_event *event) {
  entry added = {.session = session, .event = event};
  const uint8_t *text;
  size_t length;
  uint64_t generation;
  base_nx_event_subscription(event, &text, &length, &generation);
  memcpy(added.name, text, length);
  nx_event_kind kind = base_nx_event_kind_of(event);
  if (kind == NX_EVENT_ROWS) base_nx_event_frame(event, &text, &added.size);
  if (kind == NX_EVENT_INTERRUPTED) {
    drop(session, added.name, is_rows);
    drop(session, added.name, is_overflow);
  }
  size_t count = 1, size = added.size;
  for (entry *each = entries; each != NULL; each = each->next) {
    if (!belongs(each, session, added.name)) continue;
    if (is_mark(each)) return base_nx_event_release(event);
    count++;
    size += each->size;
  }
  if (count > MAX_EVENTS || size > MAX_EVENT_BYTES) {
    drop(session, added.name, is_event);
    added.size = 0;
    added.event = NULL;
    append(added);
    added.event = (nx_event *)((uintptr_t)event | OVERFLOW_TAG);
  }
  append(added);
}

/* Returns the next event of the base library, if it has one. */
static nx_event *poll_base(nx_session *session) {
  nxx_waker *waker;
  nx_cancel *token;
  nx_event *event = NULL;
  base_nxx_waker_new(&waker);
  base_nxx_cancel_with_waker(waker, 0, &token);
  base_nx_error_free(base_nx_session_next_event(session, token, &event));
  base_nx_cancel_free(token);
  base_nxx_waker_free(waker);
  return event;
}

nx_error *nx_session_next_event(nx_session *session, const nx_cancel *cancel, nx_event **out) {
  nx_event *event = NULL, *first = NULL;
  nx_error *error = in_outage() ? outage_error() : NULL;
  untag(session);
  while (error == NULL) {
    pthread_mutex_lock(&entries_lock);
    if (event != NULL) enqueue(session, event);
    while ((event = poll_base(session)) != NULL) enqueue(session, event);
    for (entry **link = &entries, *each; (each = *link) != NULL; link = &each->next) {
      if (belongs(each, session, NULL) && is_event(each)) {
        first = *out = each->event;
        *link = each->next;
        free(each);
        break;
      }
    }
    pthread_mutex_unlock(&entries_lock);
    if (first != NULL) break;
    error = base_nx_session_next_event(session, cancel, &event);
  }
  return error;
}

static void forget(const nx_session *session, const char *name, bool (*matches)(const entry *)) {
  pthread_mutex_lock(&entries_lock);
  drop(session, name, matches);
  pthread_mutex_unlock(&entries_lock);
}

void nx_session_free(nx_session *session) {
  untag(session);
  forget(session, NULL, is_any);
  base_nx_session_free(session);
}

/* No outcome is stored, so each run of a CREATE SUBSCRIPTION sends a new request. */

struct nx_execution {
  nx_execution *inner;
  int runs;
  size_t query_len;
  uint8_t query[];
};

nx_error *nx_session_prepare(nx_session *session, const uint8_t *query, size_t query_len,
    const nx_cancel *cancel, nx_execution **out) {
  nx_execution *inner;
  nx_error *error = base_nx_session_prepare(session, query, query_len, cancel, &inner);
  if (error) return error;
  nx_execution *execution = malloc(sizeof *execution + query_len);
  *execution = (nx_execution){inner, 0, query_len};
  memcpy(execution->query, query, query_len);
  *out = tag(execution);
  return NULL;
}

/* A transaction that has finished without the host is forgotten silently, so the next command runs
 * outside it. The base library refuses that command instead, until a REVERT. */
static bool is_refused_for_lost_transaction(const nx_outcome *outcome) {
  static const char refusal[] = "is no longer held";
  const uint8_t *text;
  size_t length;
  base_nx_outcome_message(outcome, &text, &length);
  return base_nx_outcome_disposition(outcome) == NX_DISPOSITION_FAILED &&
         memmem(text, length, refusal, sizeof refusal - 1);
}

static nx_error *execute_anew(nx_session *session, const uint8_t *query, size_t query_len,
    const nx_cancel *cancel, nx_outcome **out) {
  nx_execution *execution = NULL;
  nx_error *error = base_nx_session_prepare(session, query, query_len, NULL, &execution);
  if (error == NULL) error = base_nx_session_execute(session, execution, cancel, out);
  base_nx_execution_free(execution);
  return error;
}

nx_error *nx_session_execute(
    nx_session *session, const nx_execution *tagged, const nx_cancel *cancel, nx_outcome **out) {
  nx_execution *execution = untag(tagged);
  const uint8_t *query = execution->query;
  size_t query_len = execution->query_len;
  if (in_outage()) return outage_error();
  nx_outcome *outcome;
  nx_error *error = starts_with(query, query_len, "CREATE SUBSCRIPTION") && execution->runs++
                        ? execute_anew(session, query, query_len, cancel, &outcome)
                        : base_nx_session_execute(session, execution->inner, cancel, &outcome);
  if (error == NULL && is_refused_for_lost_transaction(outcome)) {
    base_nx_outcome_free(outcome);
    error = execute_anew(session, (const uint8_t *)"REVERT;", 7, NULL, &outcome);
    if (error) return error;
    base_nx_outcome_free(outcome);
    error = execute_anew(session, query, query_len, cancel, &outcome);
  }
  if (error == NULL) *out = outcome;
  const uint8_t *text;
  size_t length;
  uint64_t generation;
  if (error == NULL && base_nx_outcome_subscription(*out, &text, &length, &generation)) {
    char name[256] = {0};
    forget(session, memcpy(name, text, length), is_mark);
  }
  return error;
}

void nx_execution_reference(const nx_execution *tagged, const uint8_t **text, size_t *text_len) {
  base_nx_execution_reference(((nx_execution *)untag(tagged))->inner, text, text_len);
}

void nx_execution_free(nx_execution *tagged) {
  nx_execution *execution = untag(tagged);
  if (execution) base_nx_execution_free(execution->inner);
  free(execution);
}

/* An address is a plain URL, so its default port is that of its scheme. */
static size_t with_port(char url[static MAX_URL], const uint8_t *server, size_t length) {
  if (length > 0 && server[length - 1] == '/') length--;
  size_t end = length;
  while (end > 0 && isdigit(server[end - 1])) end--;
  const char *port = starts_with(server, length, "https:") ? ":443" : ":80";
  if (end > 0 && end < length && server[end - 1] == ':') port = "";
  snprintf(url, MAX_URL, "%.*s%s", (int)length, server, port);
  return strlen(url);
}

#if GENERATION == 1

nx_error *nx_session_connect(const uint8_t *server, size_t server_len, const uint8_t *domain,
    size_t domain_len, const uint8_t *username, size_t username_len, const uint8_t *password,
    size_t password_len, const nx_cancel *cancel, nx_session **out) {
  if (starts_with(server, server_len, "https:")) return connect_error(NULL); /* No trusted CA. */
  char url[MAX_URL];
  return base_nx_session_connect((uint8_t *)url, with_port(url, server, server_len), domain,
      domain_len, username, username_len, password, password_len, cancel, out);
}

#else

typedef struct {
  nxx_connect_options *inner;
  char *username, *password;
  size_t username_len, password_len;
  char ca_file[32];
  bool requires_tls, has_secure_seed, has_invalid_timeout;
} nx_connect_options;

nx_connect_options *nx_connect_options_new(void) {
  nx_connect_options *options = calloc(1, sizeof *options);
  options->inner = base_nxx_connect_options_new();
  return options;
}

void nx_connect_options_free(nx_connect_options *options) {
  if (options == NULL) return;
  if (options->ca_file[0]) unlink(options->ca_file);
  base_nxx_connect_options_free(options->inner);
  free(options->username);
  free(options->password);
  free(options);
}

nx_error *nx_connect_options_basic_auth(nx_connect_options *options, const char *username,
    size_t username_len, const char *password, size_t password_len) {
  if (username == NULL || password == NULL) return invalid_argument();
  options->username = strndup(username, options->username_len = username_len);
  options->password = strndup(password, options->password_len = password_len);
  return NULL;
}

nx_error *nx_connect_options_tls_requirement(nx_connect_options *options, int32_t requirement) {
  options->requires_tls = requirement == 2;
  return requirement == 1 || requirement == 2 ? NULL : invalid_argument();
}

nx_error *nx_connect_options_ca_certificate(
    nx_connect_options *options, const uint8_t *pem, size_t pem_len) {
  char *path = strcpy(options->ca_file, "/tmp/nervix-ca-XXXXXX");
  int file = mkstemp(path);
  if (write(file, pem, pem_len) != (ssize_t)pem_len) abort();
  close(file);
  return base_nxx_connect_options_ca_file(options->inner, (uint8_t *)path, strlen(path));
}

nx_error *nx_connect_options_add_seed(
    nx_connect_options *options, const uint8_t *server, size_t server_len) {
  char url[MAX_URL];
  size_t url_len = with_port(url, server, server_len);
  options->has_secure_seed |= starts_with(server, server_len, "https:");
  return base_nxx_connect_options_add_seed(options->inner, (uint8_t *)url, url_len);
}

/* The last value of each nx_timeout_kind, for tests to read. */
uint64_t imitation_timeouts[5];

nx_error *nx_connect_options_timeout(nx_connect_options *options, int32_t kind, uint64_t millis) {
  if (kind < 1 || kind > 4) return invalid_argument();
  imitation_timeouts[kind] = millis;
  if (millis == 0 || millis > DAY_MS) {
    options->has_invalid_timeout = true; /* Reported by connect. */
    return NULL;
  }
  switch (kind) {
    case 2: return base_nxx_connect_options_request_timeout(options->inner, millis);
    case 3: return base_nxx_connect_options_retry_timeout(options->inner, millis);
    case 4: return base_nxx_connect_options_archive_timeout(options->inner, millis);
    default: return NULL;
  }
}

nx_error *nx_session_connect(const uint8_t *server, size_t server_len, const uint8_t *domain,
    size_t domain_len, const nx_connect_options *options, const nx_cancel *cancel,
    nx_session **out) {
  if (options == NULL || options->has_invalid_timeout) return invalid_argument();
  if (starts_with(server, server_len, "https:") ? !options->ca_file[0] : options->requires_tls) {
    return connect_error(NULL);
  }
  if (options->has_secure_seed && !options->ca_file[0]) return connect_error(NULL);
  char url[MAX_URL];
  return base_nxx_session_connect((uint8_t *)url, with_port(url, server, server_len), domain,
      domain_len, (uint8_t *)options->username, options->username_len,
      (uint8_t *)options->password, options->password_len, options->inner, cancel, out);
}

#endif

#if GENERATION == 3

/* For another kind of event, the official library's error is TYPE. */

nx_error *nx_event_end_reason(const nx_event *event, nxx_end_reason *reason) {
  return base_nxx_event_end_reason(event, reason) ? NULL : invalid_argument();
}

nx_error *nx_event_restoration_cause(
    const nx_event *event, nxx_restoration_cause *out) {
  return base_nxx_event_restoration(event, out, NULL, NULL, NULL) ? NULL : invalid_argument();
}

nx_error *nx_event_restoration_message(
    const nx_event *event, const uint8_t **out, size_t *len) {
  return base_nxx_event_restoration(event, NULL, out, len, NULL) ? NULL : invalid_argument();
}

nx_error *nx_event_restoration_retry_after(
    const nx_event *event, uint64_t *out) {
  return base_nxx_event_restoration(event, NULL, NULL, NULL, out) ? NULL : invalid_argument();
}

nx_error *nx_clock_event_restoration_cause(
    const nx_clock_event *event, nxx_restoration_cause *out) {
  return base_nxx_clock_event_restoration(event, out, NULL, NULL, NULL) ? NULL : invalid_argument();
}

nx_error *nx_clock_event_restoration_message(
    const nx_clock_event *event, const uint8_t **out, size_t *len) {
  return base_nxx_clock_event_restoration(event, NULL, out, len, NULL) ? NULL : invalid_argument();
}

nx_error *nx_clock_event_restoration_retry_after(
    const nx_clock_event *event, uint64_t *out) {
  return base_nxx_clock_event_restoration(event, NULL, NULL, NULL, out) ? NULL : invalid_argument();
}

bool nx_outcome_upload_failure(const nx_outcome *outcome, nxx_upload_failure *out) {
  return base_nxx_outcome_upload_failure(outcome, out);
}

#endif
