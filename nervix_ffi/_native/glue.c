/* Arrow callbacks that must be C functions: they can run on any thread and during shutdown. */
#include <Python.h>
#include <stdint.h>
#include <stdlib.h>

#include "glue.h"

struct ArrowSchema *nervix_arrow_schema_new(void) {
  return (struct ArrowSchema *)calloc(1, sizeof(struct ArrowSchema));
}

struct ArrowArray *nervix_arrow_array_new(void) {
  return (struct ArrowArray *)calloc(1, sizeof(struct ArrowArray));
}

void nervix_arrow_schema_free(struct ArrowSchema *schema) {
  if (schema != NULL && schema->release != NULL) {
    schema->release(schema);
  }
  free(schema);
}

void nervix_arrow_array_free(struct ArrowArray *array) {
  if (array != NULL && array->release != NULL) {
    array->release(array);
  }
  free(array);
}

/* A consumer sets the release callback to NULL, so only unconsumed data is released here. */
static void nervix_schema_capsule_end(PyObject *capsule) {
  nervix_arrow_schema_free((struct ArrowSchema *)PyCapsule_GetPointer(capsule, "arrow_schema"));
}

static void nervix_array_capsule_end(PyObject *capsule) {
  nervix_arrow_array_free((struct ArrowArray *)PyCapsule_GetPointer(capsule, "arrow_array"));
}

void *nervix_arrow_schema_destructor(void) {
  return (void *)nervix_schema_capsule_end;
}

void *nervix_arrow_array_destructor(void) {
  return (void *)nervix_array_capsule_end;
}

/* The stream moves data out of its table. The table's owner releases whatever is left. */
static int nervix_table_schema(struct ArrowArrayStream *stream, struct ArrowSchema *out) {
  struct nervix_arrow_table *table = (struct nervix_arrow_table *)stream->private_data;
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
  return NULL;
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
