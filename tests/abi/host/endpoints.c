/*
 * A C host that uses a domain clock, a producer and a consumer.
 *
 *     endpoints URI USER PASSWORD
 *
 * Expects the ENDPOINTS graph of test_host.py. Prints CUT when the test should cut its connection,
 * and PASS at the end.
 */
#include "host.h"

#include <pthread.h>
#include <unistd.h>

#define ROWS 3
#define SECOND INT64_C(1000000000)
#define PERIOD (SECOND / 10)
#define NAME "lab"

enum { ID, MAYBE, TEXT_FIELD, TAGS, GRID, SECRET, FIELDS };

/* ---- clocks */

/* Returns the next clock event, which must be of this kind. The caller releases it. */
static nx_clock_event *clock_event(nx_session *session, nx_clock_event_kind kind) {
  nx_cancel *cancel = new_deadline();
  nx_clock_event *event = NULL;
  const uint8_t *domain;
  size_t domain_len;

  SUCCEED(nx_session_next_clock_event(session, cancel, &event));
  /* Skip ticks, which can arrive at any time. */
  while (kind != NX_CLOCK_EVENT_TICK && nx_clock_event_kind_of(event) == NX_CLOCK_EVENT_TICK) {
    nx_clock_event_release(event);
    SUCCEED(nx_session_next_clock_event(session, cancel, &event));
  }
  nx_cancel_free(cancel);
  CHECK(nx_clock_event_kind_of(event) == kind);
  nx_clock_event_domain(event, &domain, &domain_len);
  CHECK(string_equals(domain, domain_len, NAME));
  return event;
}

static void *release_clock_event(void *event) {
  nx_clock_event_release(event);
  return NULL;
}

static void check_projections(const nx_domain_clock *clock) {
  int64_t origin, anchor, logical, earliest, latest;
  uint64_t period, skew, wait_nanos;
  double rate;
  bool has_window, admitted;

  SUCCEED(nx_domain_clock_paced(clock, &period, &skew, &origin, &anchor, &rate));
  SUCCEED(nx_domain_clock_paced(clock, NULL, NULL, NULL, NULL, NULL));
  CHECK(period == PERIOD && skew == PERIOD / 10 && rate == 2.0);
  SUCCEED(nx_domain_clock_logical_time_at(clock, anchor + SECOND, &logical));
  CHECK(logical == origin + 2 * SECOND);
  SUCCEED(nx_domain_clock_logical_time_at(clock, anchor - SECOND, &logical));
  CHECK(logical == origin);
  SUCCEED(nx_domain_clock_wall_duration_until(clock, anchor, origin + 2 * SECOND, &wait_nanos));
  CHECK(wait_nanos == (uint64_t)SECOND);
  SUCCEED(nx_domain_clock_wall_duration_until(clock, anchor, origin, &wait_nanos));
  CHECK(wait_nanos == 0);
  SUCCEED(
      nx_domain_clock_admission_window(clock, anchor + SECOND, &has_window, &earliest, &latest));
  CHECK(has_window && earliest == origin && latest == origin + 2 * SECOND);
  SUCCEED(nx_domain_clock_admission_window(clock, anchor + SECOND, &has_window, NULL, NULL));
  SUCCEED(
      nx_domain_clock_admits(clock, anchor + SECOND, origin + PERIOD + (int64_t)skew, &admitted));
  CHECK(admitted);
  SUCCEED(nx_domain_clock_admits(clock, anchor + SECOND, origin + PERIOD + (int64_t)skew + 1,
                                 &admitted));
  CHECK(!admitted);
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_domain_clock_logical_time_at(clock, INT64_MAX, &logical));
}

static void clocks(nx_session *session) {
  nx_domain_clock *clock = NULL, *snapshot;
  nx_clock_event *event, *retained;
  nx_clock_state state;
  nx_clock_end_reason reason;
  nx_cancel *expired = NULL;
  const uint8_t *domain;
  size_t domain_len;
  uint64_t generation, tick;
  int64_t boundary, logical, utc;
  double rate;
  pthread_t thread;

  SUCCEED(nx_session_domain_clock(session, TEXT(NAME), &clock));
  CHECK(clock == NULL);
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_session_domain_clock(session, TEXT("no name"), &clock));
  command(session, "ATTACH DOMAIN CLOCK;");
  SUCCEED(nx_session_domain_clock(session, TEXT(NAME), &clock));
  CHECK(clock != NULL && nx_domain_clock_state(clock) == NX_CLOCK_PACED &&
        nx_domain_clock_generation(clock) == 1);
  nx_domain_clock_domain(clock, &domain, &domain_len);
  CHECK(string_equals(domain, domain_len, NAME));
  check_projections(clock);

  event = clock_event(session, NX_CLOCK_EVENT_TICK);
  SUCCEED(nx_clock_event_generation(event, &generation));
  SUCCEED(nx_clock_event_tick(event, &tick, &boundary, &utc, &logical));
  CHECK(generation == 1 && tick >= 1);
  EXPECT(NX_ERROR_TYPE, nx_clock_event_state(event, &state));
  EXPECT(NX_ERROR_TYPE, nx_clock_event_paced(event, NULL, NULL, NULL, NULL, &rate));
  EXPECT(NX_ERROR_TYPE, nx_clock_event_end_reason(event, &reason));
  retained = nx_clock_event_retain(event);
  CHECK(pthread_create(&thread, NULL, release_clock_event, event) == 0);
  CHECK(pthread_join(thread, NULL) == 0);
  SUCCEED(nx_clock_event_tick(retained, &tick, &boundary, &utc, &logical));
  nx_clock_event_release(retained);

  /* A reading is a snapshot, so read again to see the tick. */
  snapshot = clock;
  SUCCEED(nx_session_domain_clock(session, TEXT(NAME), &clock));
  CHECK(nx_domain_clock_tick(clock, &tick, &boundary, &utc, &logical));
  CHECK(nx_domain_clock_tick(clock, NULL, NULL, NULL, NULL));
  nx_domain_clock_release(clock);

  command(session, "STOP;");
  event = clock_event(session, NX_CLOCK_EVENT_STATE);
  SUCCEED(nx_clock_event_state(event, &state));
  CHECK(state == NX_CLOCK_STOPPED);
  EXPECT(NX_ERROR_TYPE, nx_clock_event_tick(event, &tick, &boundary, &utc, &logical));
  nx_clock_event_release(event);
  SUCCEED(nx_session_domain_clock(session, TEXT(NAME), &clock));
  CHECK(!nx_domain_clock_tick(clock, &tick, &boundary, &utc, &logical));
  EXPECT(NX_ERROR_TYPE, nx_domain_clock_logical_time_at(clock, 0, &logical));
  EXPECT(NX_ERROR_TYPE, nx_domain_clock_paced(clock, NULL, NULL, NULL, NULL, NULL));
  nx_domain_clock_release(clock);
  CHECK(nx_domain_clock_retain(snapshot) != NULL);
  nx_domain_clock_release(snapshot);
  check_projections(snapshot);
  nx_domain_clock_release(snapshot);

  command(session, "START AT '2031-01-01T00:00:00Z';");
  event = clock_event(session, NX_CLOCK_EVENT_STATE);
  SUCCEED(nx_clock_event_generation(event, &generation));
  SUCCEED(nx_clock_event_paced(event, NULL, NULL, &logical, NULL, &rate));
  CHECK(generation == 2 && rate == 1.0);
  nx_clock_event_release(event);

  SUCCEED(nx_cancel_with_deadline(0, &expired));
  event = NULL;
  EXPECT(NX_ERROR_DEADLINE, nx_session_next_clock_event(session, expired, &event));
  CHECK(event == NULL);
  nx_cancel_free(expired);
  nx_clock_event_release(NULL);
  nx_domain_clock_release(NULL);
}

/* ---- fields and batches */

static nx_fields *new_fields(void) {
  nx_fields *fields = nx_fields_new();

  SUCCEED(nx_fields_add(fields, TEXT("id"), NX_TYPE_U32, 0, false, false));
  SUCCEED(nx_fields_add(fields, TEXT("maybe"), NX_TYPE_I64, 0, true, false));
  SUCCEED(nx_fields_add(fields, TEXT("text"), NX_TYPE_STRING, 0, false, false));
  SUCCEED(nx_fields_add(fields, TEXT("tags"), NX_TYPE_LIST, 0, false, false));
  EXPECT(NX_ERROR_INVALID_ARGUMENT,
         nx_fields_add(fields, TEXT("early"), NX_TYPE_U8, 0, false, false));
  SUCCEED(nx_fields_element(fields, NX_TYPE_STRING, 0));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_fields_element(fields, NX_TYPE_STRING, 0));
  EXPECT(NX_ERROR_INVALID_ARGUMENT,
         nx_fields_add(fields, TEXT("grid"), NX_TYPE_FIXED_LIST, 0, false, false));
  SUCCEED(nx_fields_add(fields, TEXT("grid"), NX_TYPE_FIXED_LIST, 2, false, false));
  SUCCEED(nx_fields_element(fields, NX_TYPE_FIXED_LIST, 2));
  SUCCEED(nx_fields_element(fields, NX_TYPE_I16, 0));
  SUCCEED(nx_fields_add(fields, TEXT("secret"), NX_TYPE_STRING, 0, false, true));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_fields_add(fields, TEXT("bad"), 18, 0, false, false));
  EXPECT(NX_ERROR_INVALID_ARGUMENT,
         nx_fields_add(fields, TEXT("bad"), NX_TYPE_U8, 1, false, false));
  EXPECT(NX_ERROR_INVALID_ARGUMENT,
         nx_fields_add(fields, TEXT("\xff"), NX_TYPE_U8, 0, false, false));
  nx_fields_free(NULL);
  return fields;
}

static const uint32_t IDS[ROWS] = {1, 2, UINT32_MAX};
static const int64_t MAYBES[ROWS] = {INT64_MIN, 99, INT64_MAX};
static const uint8_t STATES[ROWS] = {NX_CELL_VALUE, NX_CELL_NULL, NX_CELL_VALUE};
static const uint64_t TEXT_OFFSETS[ROWS + 1] = {0, 1, 1, 4};
static const uint64_t TAG_ENDS[ROWS + 1] = {0, 2, 2, 3};
static const uint64_t TAG_OFFSETS[4] = {0, 1, 3, 6};
static const int16_t GRID_VALUES[ROWS * 4] = {1,  2,  3,         4,         -1, -2,
                                              -3, -4, INT16_MIN, INT16_MAX, 0,  1};

static nx_batch *build(const nx_schema *schema) {
  nx_batch_builder *builder = NULL;
  nx_batch *batch = NULL;
  const uint8_t redacted[ROWS] = {NX_CELL_VALUE, NX_CELL_REDACTED, NX_CELL_VALUE};
  const uint64_t decreasing[ROWS + 1] = {0, 3, 2, 4};

  SUCCEED(nx_batch_builder_new(schema, ROWS, &builder));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_batch_builder_finish(builder, &batch));
  SUCCEED(nx_batch_builder_fixed(builder, ID, 0, IDS, sizeof IDS));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_batch_builder_fixed(builder, FIELDS, 0, IDS, sizeof IDS));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_batch_builder_states(builder, MAYBE, redacted, ROWS));
  SUCCEED(nx_batch_builder_states(builder, MAYBE, STATES, ROWS));
  SUCCEED(nx_batch_builder_fixed(builder, MAYBE, 0, MAYBES, sizeof MAYBES));
  EXPECT(NX_ERROR_INVALID_ARGUMENT,
         nx_batch_builder_varlen(builder, TEXT_FIELD, 0, decreasing, ROWS + 1, TEXT("text")));
  SUCCEED(nx_batch_builder_varlen(builder, TEXT_FIELD, 0, TEXT_OFFSETS, ROWS + 1, TEXT("text")));
  SUCCEED(nx_batch_builder_offsets(builder, TAGS, 0, TAG_ENDS, ROWS + 1));
  SUCCEED(nx_batch_builder_varlen(builder, TAGS, 1, TAG_OFFSETS, 4, TEXT("abbccc")));
  SUCCEED(nx_batch_builder_fixed(builder, GRID, 2, GRID_VALUES, sizeof GRID_VALUES));
  SUCCEED(nx_batch_builder_varlen(builder, SECRET, 0, TEXT_OFFSETS, ROWS + 1, TEXT("hush")));
  SUCCEED(nx_batch_builder_finish(builder, &batch));
  nx_batch_builder_free(builder);
  nx_batch_builder_free(NULL);
  return batch;
}

static void read_batch(const nx_batch *batch) {
  uint32_t id[ROWS];
  int64_t maybe[ROWS];
  int16_t grid[ROWS * 4];
  uint8_t states[ROWS], data[16];
  uint64_t offsets[ROWS + 1];
  size_t cells = 0, data_len = 0, ipc_len = 0, count = 0;
  const uint8_t *ipc = NULL;
  nx_schema *schema = NULL;

  CHECK(nx_batch_row_count(batch) == ROWS);
  SUCCEED(nx_batch_schema(batch, &schema));
  SUCCEED(nx_schema_field_count(schema, NX_PART_ROWS, &count));
  CHECK(count == FIELDS);
  nx_schema_free(schema);
  SUCCEED(nx_batch_fixed(batch, ID, 0, id, sizeof id));
  CHECK(memcmp(id, IDS, sizeof id) == 0);
  SUCCEED(nx_batch_states(batch, MAYBE, states, ROWS));
  CHECK(memcmp(states, STATES, ROWS) == 0);
  SUCCEED(nx_batch_fixed(batch, MAYBE, 0, maybe, sizeof maybe));
  CHECK(maybe[0] == MAYBES[0] && maybe[2] == MAYBES[2]);
  SUCCEED(nx_batch_varlen(batch, TEXT_FIELD, 0, NULL, 0, NULL, 0, &data_len));
  CHECK(data_len == 4);
  EXPECT(NX_ERROR_INVALID_ARGUMENT,
         nx_batch_varlen(batch, TEXT_FIELD, 0, offsets, ROWS + 1, data, 3, &data_len));
  SUCCEED(nx_batch_varlen(batch, TEXT_FIELD, 0, offsets, ROWS + 1, data, sizeof data, &data_len));
  CHECK(string_equals(data, data_len, "text") &&
        memcmp(offsets, TEXT_OFFSETS, sizeof offsets) == 0);
  SUCCEED(nx_batch_cells(batch, TAGS, 1, &cells));
  CHECK(cells == 3);
  SUCCEED(nx_batch_offsets(batch, TAGS, 0, offsets, ROWS + 1));
  CHECK(memcmp(offsets, TAG_ENDS, sizeof offsets) == 0);
  SUCCEED(nx_batch_varlen(batch, TAGS, 1, offsets, 4, data, sizeof data, &data_len));
  CHECK(string_equals(data, data_len, "abbccc") &&
        memcmp(offsets, TAG_OFFSETS, sizeof offsets) == 0);
  SUCCEED(nx_batch_cells(batch, GRID, 2, &cells));
  CHECK(cells == ROWS * 4);
  SUCCEED(nx_batch_fixed(batch, GRID, 2, grid, sizeof grid));
  CHECK(memcmp(grid, GRID_VALUES, sizeof grid) == 0);
  SUCCEED(nx_batch_varlen(batch, SECRET, 0, offsets, ROWS + 1, data, sizeof data, &data_len));
  CHECK(string_equals(data, data_len, "hush"));
  EXPECT(NX_ERROR_TYPE, nx_batch_fixed(batch, TEXT_FIELD, 0, id, sizeof id));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_batch_fixed(batch, ID, 0, id, sizeof id - 1));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_batch_cells(batch, GRID, 3, &cells));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_batch_states(batch, FIELDS, states, ROWS));
  SUCCEED(nx_batch_ipc(batch, &ipc, &ipc_len));
  CHECK(ipc_len > 8 && memcmp(ipc, "\xff\xff\xff\xff", 4) == 0);
}

/* ---- producers and consumers */

static void check_refusals(nx_session *session, const nx_fields *fields) {
  nx_producer *producer = NULL;
  nx_consumer *consumer = NULL;
  nx_cancel *cancel = new_deadline();
  nx_open_refusal refusal;
  nx_error *error;

  error = nx_session_open_ingestor(session, TEXT(NAME), TEXT("none"), fields, 1, 4096, cancel,
                                   &producer);
  CHECK(error != NULL && nx_error_kind_of(error) == NX_ERROR_REJECTED);
  CHECK(nx_error_open_refusal(error, &refusal) && refusal == NX_OPEN_ENDPOINT_NOT_FOUND);
  nx_error_free(error);
  error = nx_session_subscribe_emitter(session, TEXT("nowhere"), TEXT("out"), fields, 1, 1 << 20,
                                       cancel, &consumer);
  CHECK(nx_error_open_refusal(error, &refusal) && refusal == NX_OPEN_DOMAIN_NOT_FOUND);
  nx_error_free(error);
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_session_open_ingestor(session, TEXT(NAME), TEXT("in"),
                                                             fields, 0, 4096, cancel, &producer));
  EXPECT(NX_ERROR_INVALID_ARGUMENT,
         nx_session_open_ingestor(session, TEXT(NAME), TEXT("in"), fields, 1, 0,
                                  cancel, &producer));
  EXPECT(NX_ERROR_INVALID_ARGUMENT,
         nx_session_subscribe_emitter(session, TEXT(NAME), TEXT("out"), fields, 1025, 1 << 20,
                                      cancel, &consumer));
  CHECK(producer == NULL && consumer == NULL);
  nx_producer_free(NULL);
  nx_consumer_free(NULL);
  nx_delivery_release(NULL);
  nx_batch_release(NULL);
  nx_submission_outcome_free(NULL);
  nx_cancel_free(cancel);
}

static nx_producer *open_producer(nx_session *session, const nx_fields *fields) {
  nx_producer *producer = NULL;
  nx_cancel *cancel = new_deadline();
  const uint8_t *digest;
  size_t digest_len;
  uint32_t batches, rows;
  uint64_t bytes, max_bytes, outstanding, timeout, backoff, max_backoff;
  nx_ack_window window;
  nx_reopen_reason reason;
  nx_open_refusal refusal;

  SUCCEED(nx_session_open_ingestor(session, TEXT(NAME), TEXT("in"), fields, 4, 1 << 20, cancel,
                                   &producer));
  nx_cancel_free(cancel);
  CHECK(nx_producer_generation(producer) == 2 && nx_producer_state(producer) == NX_ENDPOINT_ACTIVE);
  CHECK(nx_producer_admission(producer) == NX_ADMISSION_OPEN);
  nx_producer_contract(producer, &digest, &digest_len);
  CHECK(digest_len == 32);
  nx_producer_grant(producer, &batches, &bytes, &rows, &max_bytes);
  CHECK(batches == 4 && bytes == 1 << 20 && rows == 65536 && max_bytes == 1 << 20);
  nx_producer_grant(producer, NULL, NULL, NULL, NULL);
  nx_producer_policy(producer, &window, &outstanding, &timeout, &backoff, &max_backoff);
  CHECK(window == NX_ACK_PARALLEL && outstanding == 8 && timeout == (uint64_t)(60 * SECOND));
  nx_producer_policy(producer, NULL, NULL, NULL, NULL, NULL);
  CHECK(!nx_producer_reopen_reason(producer, &reason, &refusal));
  return producer;
}

static nx_delivery *next(nx_consumer *consumer) {
  nx_delivery *delivery = NULL;
  nx_cancel *cancel = new_deadline();

  SUCCEED(nx_consumer_next(consumer, cancel, &delivery));
  nx_cancel_free(cancel);
  return delivery;
}

static void copy_ids(const nx_delivery *delivery, uint8_t identity[16], uint8_t reference[16]) {
  const uint8_t *bytes;
  size_t length;

  nx_delivery_identity(delivery, &bytes, &length);
  CHECK(length == 16);
  memcpy(identity, bytes, 16);
  nx_delivery_reference(delivery, &bytes, &length);
  CHECK(length == 16);
  memcpy(reference, bytes, 16);
}

/* Waits for a submission's outcome and checks it against `result`. */
static void expect_outcome(nx_producer *producer, uint64_t submission,
                           nx_submission_result result) {
  nx_submission_outcome *outcome = NULL;
  nx_cancel *cancel = new_deadline();
  nx_submission_refusal refusal;
  nx_batch_defect defect;
  nx_processing_failure failure;
  nx_submission_uncertainty uncertainty;
  const uint8_t *message;
  size_t message_len;

  SUCCEED(nx_producer_rejoin(producer, submission, cancel, &outcome));
  CHECK(nx_submission_outcome_result(outcome) == result);
  nx_submission_outcome_message(outcome, &message, &message_len);
  CHECK((message_len == 0) == (result == NX_SUBMISSION_COMPLETED));
  if (result == NX_SUBMISSION_NOT_ADMITTED) {
    SUCCEED(nx_submission_outcome_refusal(outcome, &refusal));
    CHECK(refusal == NX_REFUSAL_INVALID_BATCH);
    SUCCEED(nx_submission_outcome_defect(outcome, &defect));
    CHECK(defect == NX_DEFECT_MALFORMED);
  } else {
    EXPECT(NX_ERROR_TYPE, nx_submission_outcome_refusal(outcome, &refusal));
    EXPECT(NX_ERROR_TYPE, nx_submission_outcome_defect(outcome, &defect));
  }
  if (result == NX_SUBMISSION_PROCESSING_FAILED) {
    SUCCEED(nx_submission_outcome_failure(outcome, &failure));
    CHECK(failure == NX_FAILURE_REJECTED);
  } else {
    EXPECT(NX_ERROR_TYPE, nx_submission_outcome_failure(outcome, &failure));
  }
  if (result == NX_SUBMISSION_OUTCOME_UNKNOWN) {
    SUCCEED(nx_submission_outcome_uncertainty(outcome, &uncertainty));
    CHECK(uncertainty == NX_UNCERTAINTY_SESSION_LOST);
  } else {
    EXPECT(NX_ERROR_TYPE, nx_submission_outcome_uncertainty(outcome, &uncertainty));
  }
  nx_submission_outcome_free(outcome);
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_producer_rejoin(producer, submission, cancel, &outcome));
  nx_cancel_free(cancel);
}

static void *release_delivery(void *delivery) {
  nx_delivery_release(delivery);
  return NULL;
}

static void settle(nx_producer *producer, nx_consumer *consumer, const nx_batch *batch) {
  nx_cancel *cancel = new_deadline(), *expired = NULL;
  nx_delivery *delivery, *redelivery, *none = NULL;
  nx_batch *decoded = NULL, *same = NULL;
  nx_settlement settlement;
  nx_submission_outcome *outcome = NULL;
  uint64_t submission = 0, pending[4];
  bool resolved[4];
  size_t count = 0, ipc_len, length;
  uint8_t first[2][16], second[2][16];
  char reason[1025];
  const uint8_t *ipc, *text;
  pthread_t thread;

  SUCCEED(nx_producer_submit(producer, batch, cancel, &submission));
  SUCCEED(nx_producer_pending(producer, pending, resolved, 4, &count));
  CHECK(count == 1 && pending[0] == submission && !resolved[0]);
  SUCCEED(nx_producer_pending(producer, NULL, NULL, 0, &count));
  CHECK(count == 1);
  SUCCEED(nx_cancel_with_deadline(0, &expired));
  EXPECT(NX_ERROR_DEADLINE, nx_producer_rejoin(producer, submission, expired, &outcome));
  EXPECT(NX_ERROR_DEADLINE, nx_consumer_next(consumer, expired, &none));
  CHECK(outcome == NULL && none == NULL);

  /* A retry redelivers the batch with a new reference. */
  delivery = next(consumer);
  CHECK(nx_delivery_members(delivery) == ROWS && nx_delivery_execution_now(delivery) > 0);
  nx_delivery_source_relay(delivery, &text, &length);
  CHECK(string_equals(text, length, "rows"));
  CHECK(!nx_delivery_branch_fingerprint(delivery, &text, &length));
  copy_ids(delivery, first[0], first[1]);
  SUCCEED(nx_delivery_retry(delivery, cancel, &settlement));
  CHECK(settlement == NX_SETTLEMENT_CONFIRMED);
  redelivery = next(consumer);
  copy_ids(redelivery, second[0], second[1]);
  CHECK(memcmp(first[0], second[0], 16) == 0 && memcmp(first[1], second[1], 16) != 0);
  SUCCEED(nx_delivery_ack(delivery, cancel, &settlement));
  CHECK(settlement == NX_SETTLEMENT_STALE_REFERENCE);
  nx_delivery_release(delivery);

  /* The batch is decoded only once, and outlives its delivery. */
  SUCCEED(nx_delivery_batch(redelivery, &decoded));
  SUCCEED(nx_delivery_batch(redelivery, &same));
  CHECK(decoded == same);
  nx_batch_release(same);
  nx_delivery_ipc(redelivery, &ipc, &ipc_len);
  CHECK(ipc_len > 0);
  read_batch(decoded);
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_delivery_reject(redelivery, NULL, 0, cancel, &settlement));
  memset(reason, 'x', sizeof reason);
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_delivery_reject(redelivery, (const uint8_t *)reason,
                                                       sizeof reason, cancel, &settlement));
  EXPECT(NX_ERROR_DEADLINE, nx_delivery_ack(redelivery, expired, &settlement));
  SUCCEED(nx_delivery_ack(redelivery, cancel, &settlement));
  CHECK(settlement == NX_SETTLEMENT_CONFIRMED);
  expect_outcome(producer, submission, NX_SUBMISSION_COMPLETED);
  delivery = nx_delivery_retain(redelivery);
  CHECK(pthread_create(&thread, NULL, release_delivery, redelivery) == 0);
  CHECK(pthread_join(thread, NULL) == 0);
  copy_ids(delivery, second[0], second[1]);
  nx_delivery_release(delivery);
  read_batch(decoded);
  same = nx_batch_retain(decoded);
  nx_batch_release(decoded);
  read_batch(same);

  /* Resubmit the delivered batch. Rejecting it fails the submission. */
  SUCCEED(nx_producer_submit(producer, same, cancel, &submission));
  nx_batch_release(same);
  delivery = next(consumer);
  SUCCEED(nx_delivery_reject(delivery, TEXT("no"), cancel, &settlement));
  CHECK(settlement == NX_SETTLEMENT_CONFIRMED);
  nx_delivery_release(delivery);
  expect_outcome(producer, submission, NX_SUBMISSION_PROCESSING_FAILED);

  SUCCEED(nx_producer_submit_ipc(producer, TEXT("no stream"), cancel, &submission));
  expect_outcome(producer, submission, NX_SUBMISSION_NOT_ADMITTED);
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_producer_submit_ipc(producer, NULL, 0, cancel, &submission));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_producer_rejoin(producer, 987654, cancel, &outcome));
  EXPECT(NX_ERROR_INVALID_ARGUMENT, nx_producer_release(producer, 987654, &outcome));
  nx_cancel_free(expired);
  nx_cancel_free(cancel);
}

/* Loses the connection while a batch is delivered but not settled. */
static void check_reconnect(nx_session *session, nx_producer *producer, nx_consumer *consumer,
                            const nx_batch *batch) {
  nx_cancel *cancel = new_deadline();
  nx_delivery *delivery, *redelivery = NULL;
  nx_settlement settlement;
  nx_domain_clock *clock = NULL;
  uint64_t submission = 0, next_submission = 0;
  uint8_t first[2][16], second[2][16];

  SUCCEED(nx_producer_submit(producer, batch, cancel, &submission));
  delivery = next(consumer);
  copy_ids(delivery, first[0], first[1]);
  printf("CUT\n");
  fflush(stdout);
  nx_clock_event_release(clock_event(session, NX_CLOCK_EVENT_INTERRUPTED));
  nx_clock_event_release(clock_event(session, NX_CLOCK_EVENT_STATE));
  SUCCEED(nx_session_domain_clock(session, TEXT(NAME), &clock));
  CHECK(nx_domain_clock_generation(clock) == 2);
  nx_domain_clock_release(clock);

  /* The producer is restored in the background. */
  while (nx_producer_admission(producer) != NX_ADMISSION_OPEN) {
    usleep(1000);
  }
  CHECK(nx_producer_state(producer) == NX_ENDPOINT_ACTIVE);
  expect_outcome(producer, submission, NX_SUBMISSION_OUTCOME_UNKNOWN);
  EXPECT(NX_ERROR_REJECTED, nx_delivery_ack(delivery, cancel, &settlement));
  nx_delivery_release(delivery);
  EXPECT(NX_ERROR_INTERRUPTED, nx_consumer_next(consumer, cancel, &redelivery));
  redelivery = next(consumer);
  copy_ids(redelivery, second[0], second[1]);
  CHECK(memcmp(first[0], second[0], 16) == 0 && memcmp(first[1], second[1], 16) != 0);
  SUCCEED(nx_delivery_ack(redelivery, cancel, &settlement));
  nx_delivery_release(redelivery);
  SUCCEED(nx_producer_submit(producer, batch, cancel, &next_submission));
  CHECK(next_submission != submission && nx_producer_state(producer) == NX_ENDPOINT_ACTIVE);
  redelivery = next(consumer);
  SUCCEED(nx_delivery_ack(redelivery, cancel, &settlement));
  nx_delivery_release(redelivery);
  expect_outcome(producer, next_submission, NX_SUBMISSION_COMPLETED);
  nx_cancel_free(cancel);
}

static void endpoints(nx_session *session) {
  nx_fields *fields = new_fields();
  nx_producer *producer, *idle;
  nx_consumer *consumer = NULL;
  nx_schema *schema = NULL, *other = NULL;
  nx_batch *batch;
  nx_cancel *cancel = new_deadline();
  nx_submission_outcome *outcome = NULL;
  nx_delivery *delivery;
  nx_settlement settlement;
  uint64_t submission;
  nx_ack_window window;
  nx_reopen_reason reason;
  nx_open_refusal refusal;
  const uint8_t *digest;
  size_t digest_len;

  check_refusals(session, fields);
  producer = open_producer(session, fields);
  idle = open_producer(session, fields);
  SUCCEED(nx_session_subscribe_emitter(session, TEXT(NAME), TEXT("out"), fields, 4, 1 << 20, cancel,
                                       &consumer));
  /* The library copied the fields. */
  nx_fields_free(fields);
  CHECK(nx_consumer_generation(consumer) == 2 && nx_consumer_state(consumer) == NX_ENDPOINT_ACTIVE);
  nx_consumer_contract(consumer, &digest, &digest_len);
  CHECK(digest_len == 32);
  nx_consumer_grant(consumer, NULL, NULL, NULL, NULL);
  nx_consumer_policy(consumer, &window, NULL, NULL, NULL, NULL);
  CHECK(window == NX_ACK_PARALLEL && !nx_consumer_reopen_reason(consumer, &reason, &refusal));

  SUCCEED(nx_consumer_schema(consumer, &other));
  nx_schema_free(other);
  SUCCEED(nx_producer_schema(producer, &schema));
  batch = build(schema);
  nx_schema_free(schema);
  read_batch(batch);
  settle(producer, consumer, batch);
  check_reconnect(session, producer, consumer, batch);

  /* Closing waits for the outcome of a released submission too. */
  SUCCEED(nx_producer_submit(producer, batch, cancel, &submission));
  nx_batch_release(batch);
  SUCCEED(nx_producer_release(producer, submission, &outcome));
  CHECK(outcome == NULL);
  delivery = next(consumer);
  SUCCEED(nx_delivery_ack(delivery, cancel, &settlement));
  nx_delivery_release(delivery);
  SUCCEED(nx_producer_close(producer, cancel));
  SUCCEED(nx_producer_close(producer, cancel));
  CHECK(nx_producer_state(producer) == NX_ENDPOINT_CLOSED);
  SUCCEED(nx_consumer_close(consumer, cancel));
  EXPECT(NX_ERROR_CLOSED, nx_consumer_next(consumer, cancel, &delivery));
  nx_producer_free(producer);
  nx_consumer_free(consumer);

  /* A producer outlives the session; freeing it closes it without waiting. */
  command(session, "DETACH DOMAIN CLOCK;");
  nx_session_free(session);
  nx_producer_free(idle);
  nx_cancel_free(cancel);
}

int main(int argc, char **argv) {
  nx_session *session = NULL;
  nx_cancel *cancel = new_deadline();

  if (argc != 4) {
    fail(__LINE__, "usage: endpoints URI USER PASSWORD");
  }
  SUCCEED(nx_session_connect((const uint8_t *)argv[1], strlen(argv[1]), TEXT(NAME),
                             (const uint8_t *)argv[2], strlen(argv[2]), (const uint8_t *)argv[3],
                             strlen(argv[3]), cancel, &session));
  nx_cancel_free(cancel);
  clocks(session);
  endpoints(session);
  printf("PASS\n");
  return 0;
}
