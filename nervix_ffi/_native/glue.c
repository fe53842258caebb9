/* Arrow callbacks that must be C functions: they can run on any thread and during shutdown. */
#include <Python.h>
#include <errno.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "glue.h"

/* The stream moves data out of its table. The table's owner releases whatever is left. */
static int nervix_table_schema(struct ArrowArrayStream *stream, struct ArrowSchema *out) {
  struct nervix_arrow_table *table = (struct nervix_arrow_table *)stream->private_data;
  if (table->schema->release == NULL || table->array->release == NULL) {
    return EINVAL;
  }
  *out = *table->schema;
  table->schema->release = NULL;
  return 0;
}

static int nervix_table_next(struct ArrowArrayStream *stream, struct ArrowArray *out) {
  struct nervix_arrow_table *table = (struct nervix_arrow_table *)stream->private_data;
  *out = *table->array;
  table->array->release = NULL; /* The next array is a released one, which ends the stream. */
  return 0;
}

static const char *nervix_table_error(struct ArrowArrayStream *stream) {
  (void)stream;
  return "its capsules were already consumed";
}

static void nervix_table_release(struct ArrowArrayStream *stream) {
  stream->release = NULL;
}

void nervix_arrow_stream(struct ArrowArrayStream *stream, struct nervix_arrow_table *table) {
  stream->get_schema = nervix_table_schema;
  stream->get_next = nervix_table_next;
  stream->get_last_error = nervix_table_error;
  stream->release = nervix_table_release;
  stream->private_data = table;
}
