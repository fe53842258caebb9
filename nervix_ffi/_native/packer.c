/* Packs a row in the form that "Writers" in nervix_client_ext.h describes; see _data/packer.py.
 * It packs a value that needs no conversion, and hands any other to the core's table. */

enum { PACKER_STACK_BYTES = 512, PACKER_STACK_CELLS = 32, PACKER_MEMO_ITEMS = 1024 };

/* A list or a nested value can hold one part many times over. Beyond these limits a list goes to
 * the encoder, which reads such a part only once. An element is a step, and a call is many. */
enum { PACKER_VALUE_BYTES = 64 << 20, PACKER_VALUE_STEPS = 1 << 24, PACKER_CALL_STEPS = 256 };

/* A growing buffer. Each call has its own, because reading a value can run any Python code. */
typedef struct {
  uint8_t *data;
  size_t length, capacity;
  size_t field_start, field_steps;
  uint8_t stack[PACKER_STACK_BYTES];
} packer_buffer;

/* A level of a field. `code` is that of its ColumnType. `size` is the width of a number, the
 * length of an ARRAY, or for a time whether a bare int counts nanoseconds. */
typedef struct {
  uint32_t code, size;
} packer_level;

typedef struct {
  PyObject *key;
  const packer_level *levels;
  int nullable;
} packer_field;

/* A function of one argument, and a dict of its results. */
typedef struct {
  PyObject *function, *results;
} packer_memo;

/* The arguments of new_packer, which _capi.pyi explains. It borrows from them. */
typedef struct {
  const nxx_writer *writer;
  const nxx_converter *converter;
  packer_memo positions, key_checks, layouts, readers;
  PyObject *as_dict, *refuse, *timestamp_type, *duration_type, *epoch, *zero_span;
  Py_ssize_t days, seconds, microseconds; /* Offsets in a timedelta. */
  Py_ssize_t field_count;
  packer_field fields[];
} packer_plan;

/* The functions that return int return 1 if they packed, and 0 if they did not. With 0, an
 * exception may be set: it ends the call. */

/* Leaves a value to the conversion table, which words the error. Exceptions of other classes come
 * from the user's code, such as a signal handler. */
static int packer_decline(PyObject *expected) {
  if (PyErr_ExceptionMatches(expected)) PyErr_Clear();
  return 0;
}

static PyObject *packer_recall(const packer_memo *memo, PyObject *key) {
  PyObject *result;
#ifdef Py_GIL_DISABLED
  PyDict_GetItemRef(memo->results, key, &result);
#else
  result = Py_XNewRef(PyDict_GetItemWithError(memo->results, key));
#endif
  if (result != NULL || PyErr_Occurred()) return result;
  Py_INCREF(key); /* The function lets other threads run. */
  if (PyDict_Size(memo->results) >= PACKER_MEMO_ITEMS) PyDict_Clear(memo->results);
  result = PyObject_CallFunctionObjArgs(memo->function, key, NULL);
  if (result != NULL && PyDict_SetItem(memo->results, key, result) < 0) Py_CLEAR(result);
  Py_DECREF(key);
  return result;
}

static inline void packer_start(packer_buffer *out) {
  out->data = out->stack;
  out->length = 0;
  out->capacity = sizeof out->stack;
}

static inline void packer_free(packer_buffer *out) {
  if (out->data != out->stack) PyMem_Free(out->data);
}

static int packer_grow(packer_buffer *out, size_t length) {
  size_t capacity = 2 * (out->length + length);
  uint8_t *data = length > UINT32_MAX ? NULL : (uint8_t *)PyMem_Malloc(capacity);
  if (data == NULL) return 0;
  memcpy(data, out->data, out->length);
  packer_free(out);
  out->data = data;
  out->capacity = capacity;
  return 1;
}

static inline int packer_reserve(packer_buffer *out, size_t length) {
  return length <= out->capacity - out->length || packer_grow(out, length);
}

static inline int packer_put(packer_buffer *out, const void *bytes, size_t length) {
  if (!packer_reserve(out, length)) return 0;
  memcpy(out->data + out->length, bytes, length); /* Little-endian, as the core. */
  out->length += length;
  return 1;
}

/* Appends the low bytes of a number. Copying all eight needs no call. */
static inline int packer_bits(packer_buffer *out, uint64_t bits, size_t width) {
  if (!packer_put(out, &bits, sizeof bits)) return 0;
  out->length -= sizeof bits - width;
  return 1;
}

static inline int packer_count(packer_buffer *out, Py_ssize_t count) {
  return (uint64_t)count <= UINT32_MAX && packer_bits(out, (uint64_t)count, 4);
}

static inline int packer_bytes(packer_buffer *out, const char *bytes, Py_ssize_t size) {
  return packer_count(out, size) && packer_put(out, bytes, (size_t)size);
}

#include "encoder.c"

static int packer_integer(packer_buffer *out, PyObject *cell, int is_signed, size_t width) {
  uint64_t bits = is_signed ? (uint64_t)PyLong_AsLongLong(cell) : PyLong_AsUnsignedLongLong(cell);
  if (bits == UINT64_MAX && PyErr_Occurred()) return packer_decline(PyExc_OverflowError);
  uint64_t above_minimum = bits + ((uint64_t)is_signed << (8 * width - 1));
  return (width == 8 || above_minimum >> (8 * width) == 0) && packer_bits(out, bits, width);
}

static int packer_float(packer_buffer *out, PyObject *cell, size_t width) {
  int is_integer = PyLong_CheckExact(cell);
  if (!is_integer && !PyFloat_CheckExact(cell)) return 0;
  double value = PyFloat_AsDouble(cell);
  if (is_integer && PyErr_Occurred()) return packer_decline(PyExc_OverflowError);
  if (is_integer && fabs(value) >= (width == 4 ? 16777216.0 : 9007199254740992.0)) return 0;
  if (width == 8) return packer_put(out, &value, sizeof value);
  if (fabs(value) > FLT_MAX && fabs(value) <= DBL_MAX) return 0;
  float narrow = (float)value;
  return packer_put(out, &narrow, sizeof narrow);
}

/* Returns where a class keeps an int member, or 0. The stable ABI lacks datetime's C API. */
static Py_ssize_t packer_member_offset(PyTypeObject *type, const char *name) {
  const PyMemberDef *member = (const PyMemberDef *)PyType_GetSlot(type, Py_tp_members);
  for (; member != NULL && member->name != NULL; member++)
    if (member->type == T_INT && strcmp(member->name, name) == 0) return member->offset;
  return 0;
}

/* Packs the integer subclass `exact`, or a value of the same type as `zero` as its distance. */
static int packer_time(packer_buffer *out, PyObject *cell, const packer_level *level,
                       PyObject *exact, PyObject *zero, const packer_plan *plan) {
  if ((PyObject *)Py_TYPE(cell) == exact || (level->size && PyLong_CheckExact(cell)))
    return packer_integer(out, cell, 1, 8);
  if (Py_TYPE(cell) != Py_TYPE(zero) || !plan->days || !plan->seconds || !plan->microseconds)
    return 0;
  PyObject *span = PyNumber_Subtract(cell, zero);
  if (span == NULL) return packer_decline(PyExc_TypeError); /* It has no zone. */
  int is_exact = Py_TYPE(span) == Py_TYPE(plan->zero_span);
  int64_t days = is_exact ? *(int *)(void *)((char *)span + plan->days) : 0;
  int64_t seconds = is_exact ? *(int *)(void *)((char *)span + plan->seconds) : 0;
  int64_t microseconds = is_exact ? *(int *)(void *)((char *)span + plan->microseconds) : 0;
  Py_DECREF(span);
  if (!is_exact || days < -106750 || days > 106750) return 0; /* 64 bits hold 106,751 days. */
  int64_t nanoseconds = ((days * 86400 + seconds) * 1000000 + microseconds) * 1000;
  return packer_put(out, &nanoseconds, sizeof nanoseconds);
}

static int packer_uuid(packer_buffer *out, PyObject *cell) {
  PyObject *number = PyObject_GetAttr(cell, names.integer), *high = NULL;
  if (number != NULL && PyLong_CheckExact(number)) high = PyNumber_Rshift(number, names.half_bits);
  uint64_t halves[2] = {0, 0};
  int read = high != NULL;
  if (read) {
    halves[1] = PyLong_AsUnsignedLongLongMask(number);
    halves[0] = PyLong_AsUnsignedLongLong(high);
  }
  Py_XDECREF(number);
  Py_XDECREF(high);
  if (!read || PyErr_Occurred()) return packer_decline(PyExc_OverflowError);
  static const uint8_t places[] = {0, 2, 4, 6, 9, 11, 14, 16, 19, 21, 24, 26, 28, 30, 32, 34};
  char text[36];
  memset(text, '-', sizeof text);
  for (int index = 0; index < 16; index++) {
    uint8_t byte = (uint8_t)(halves[index / 8] >> (56 - 8 * (index % 8)));
    text[places[index]] = "0123456789abcdef"[byte >> 4];
    text[places[index] + 1] = "0123456789abcdef"[byte & 15];
  }
  return packer_bytes(out, text, sizeof text);
}

static inline int packer_cell(packer_buffer *out, PyObject *cell, const packer_level *level,
                              int nullable, const packer_plan *plan);

static int packer_list(packer_buffer *out, PyObject *cell, const packer_level *level,
                       const packer_plan *plan) {
  if (!PyList_CheckExact(cell) && !PyTuple_CheckExact(cell)) return 0;
  PyObject *items = PySequence_Tuple(cell); /* Another thread may change a list meanwhile. */
  if (items == NULL) return 0;
  Py_ssize_t count = PyTuple_Size(items);
  int packed = level->code == 'v' ? packer_count(out, count) : count == (Py_ssize_t)level->size;
  for (Py_ssize_t index = 0; packed && index < count; index++)
    packed = ++out->field_steps <= PACKER_VALUE_STEPS &&
             out->length - out->field_start <= PACKER_VALUE_BYTES &&
             packer_cell(out, PyTuple_GetItem(items, index), level + 1, 0, plan);
  Py_DECREF(items);
  return packed;
}

/* Packs a value of exactly a class that the level expects. */
static inline int packer_exact(packer_buffer *out, PyObject *cell, const packer_level *level,
                               int nullable, const packer_plan *plan) {
  if (cell == Py_None) return nullable && packer_bits(out, 0, 1);
  if (nullable && !packer_bits(out, 1, 1)) return 0;
  switch (level->code) {
    case 'i':
    case 'u':
      return PyLong_CheckExact(cell) && packer_integer(out, cell, level->code == 'i', level->size);
    case 'f':
      return packer_float(out, cell, level->size);
    case '?':
      return PyBool_Check(cell) && packer_bits(out, cell == Py_True, 1);
    case 's': {
      if (!PyUnicode_CheckExact(cell)) return 0;
      Py_ssize_t size;
      const char *text = PyUnicode_AsUTF8AndSize(cell, &size);
      return text == NULL ? packer_decline(PyExc_UnicodeError) : packer_bytes(out, text, size);
    }
    case 'y':
      return PyBytes_CheckExact(cell) &&
             packer_bytes(out, PyBytes_AsString(cell), PyBytes_Size(cell));
    case 't':
      return packer_time(out, cell, level, plan->timestamp_type, plan->epoch, plan);
    case 'd':
      return packer_time(out, cell, level, plan->duration_type, plan->zero_span, plan);
    case 'v':
    case 'a':
      return packer_list(out, cell, level, plan);
    default:
      return 0;
  }
}

/* Packs the plain value that a cell stands for, such as that of an Enum member. */
static int packer_unwrap(packer_buffer *out, PyObject *cell, const packer_level *level,
                         int nullable, const packer_plan *plan) {
  PyObject *readers = packer_recall(&plan->readers, (PyObject *)Py_TYPE(cell));
  if (readers == NULL) return 0;
  PyObject *reader = PyTuple_GetItem(readers, 0);
  int packed = 0;
  if (reader == Py_True) {
    packed = level->code == 's' && (!nullable || packer_bits(out, 1, 1)) && packer_uuid(out, cell);
  } else if (reader != Py_False) {
    out->field_steps += PACKER_CALL_STEPS;
    PyObject *plain = PyObject_CallFunctionObjArgs(reader, cell, NULL);
    packed = plain != NULL && plain != cell && packer_exact(out, plain, level, nullable, plan);
    Py_XDECREF(plain);
  }
  Py_DECREF(readers);
  return packed;
}

static inline int packer_cell(packer_buffer *out, PyObject *cell, const packer_level *level,
                              int nullable, const packer_plan *plan) {
  size_t start = out->length;
  if (packer_exact(out, cell, level, nullable, plan)) return 1;
  out->length = start;
  return !PyErr_Occurred() && packer_unwrap(out, cell, level, nullable, plan);
}

/* The functions that take a field or a row return True if they packed it, and else a Refusal. */

/* Has the core pack an encoded value. That keeps the GIL, which the core never takes. */
static PyObject *packer_convert_encoded(packer_buffer *out, const packer_buffer *value,
                                        Py_ssize_t index, const packer_plan *plan) {
  size_t length = 2 * value->length; /* Usually enough, or else the core reports what is. */
  do {
    if (!packer_reserve(out, length)) return PyErr_NoMemory();
    size_t room = out->capacity - out->length;
    nx_error *error = (*core.convert)(plan->converter, (size_t)index, value->data, value->length,
                                      out->data + out->length, room, &length);
    if (error != NULL) {
      (*core.free_error)(error); /* Python repeats the call, and so owns the error that it reads. */
      return PyObject_CallFunction(plan->refuse, "ny#", index, value->data,
                                   (Py_ssize_t)value->length);
    }
  } while (length > out->capacity - out->length);
  out->length += length;
  return Py_NewRef(Py_True);
}

static PyObject *packer_convert(packer_buffer *out, PyObject *cell, PyObject *tags,
                                Py_ssize_t index, const packer_plan *plan) {
  encoder value;
  PyObject *result = NULL;
  if (encoder_run(&value, tags, cell, &plan->readers))
    result = packer_convert_encoded(out, &value.out, index, plan);
  packer_free(&value.out);
  return result;
}

/* `cells` has a reference to each field's value, or NULL. They are all taken before any is read,
 * because reading one may change the row. `tags` apply to each value that is converted. */
static PyObject *packer_fields(packer_buffer *out, PyObject **cells, PyObject *tags,
                               const packer_plan *plan) {
  for (Py_ssize_t index = 0; index < plan->field_count; index++) {
    const packer_field *field = &plan->fields[index];
    PyObject *cell = cells[index] == NULL ? Py_None : cells[index];
    out->field_start = out->length;
    out->field_steps = 0;
    if (packer_cell(out, cell, field->levels, field->nullable, plan)) continue;
    if (PyErr_Occurred()) return NULL;
    out->length = out->field_start;
    PyObject *result = packer_convert(out, cell, tags, index, plan);
    if (result != Py_True) return result;
    Py_DECREF(result);
  }
  return Py_NewRef(Py_True);
}

static void packer_clear(PyObject **cells, const packer_plan *plan) {
  for (Py_ssize_t index = 0; index < plan->field_count; index++) Py_CLEAR(cells[index]);
}

/* Only strings are remembered: keys of other classes can be equal, but have different names. */
static PyObject *packer_ask(const packer_memo *memo, PyObject *key, int is_text) {
  if (is_text) return packer_recall(memo, key);
  return PyObject_CallFunctionObjArgs(memo->function, key, NULL);
}

/* Returns the position of a key's field, or -1. Keys usually come in the order of the fields. */
static Py_ssize_t packer_position(PyObject *key, Py_ssize_t likely, const packer_plan *plan) {
  if (likely < plan->field_count && plan->fields[likely].key == key) return likely;
  Py_INCREF(key);
  PyObject *found = packer_ask(&plan->positions, key, PyUnicode_CheckExact(key));
  Py_ssize_t position = found == NULL ? -1 : PyLong_AsSsize_t(found);
  Py_XDECREF(found);
  Py_DECREF(key);
  return position;
}

/* Asks the core about a row in which some key has no field of its own. */
static PyObject *packer_check_keys(PyObject *dict, const packer_plan *plan) {
  PyObject *keys = PySequence_Tuple(dict);
  if (keys == NULL) return NULL;
  int is_text = 1;
  for (Py_ssize_t index = PyTuple_Size(keys); is_text && index-- > 0;)
    is_text = PyUnicode_CheckExact(PyTuple_GetItem(keys, index));
  PyObject *result = packer_ask(&plan->key_checks, keys, is_text);
  Py_DECREF(keys);
  return result;
}

static PyObject *packer_dict(packer_buffer *out, PyObject *row, PyObject **cells, PyObject *tags,
                             const packer_plan *plan) {
#ifdef Py_GIL_DISABLED /* PyDict_Next is not safe on a dict that another thread can change. */
  PyObject *dict = PyDict_Copy(row);
  if (dict == NULL) return NULL;
#else
  PyObject *dict = Py_NewRef(row);
#endif
  PyObject *key, *value, *result = Py_NewRef(Py_True);
  Py_ssize_t cursor = 0, likely = 0;
  int is_checked = 0;
  while (result == Py_True && PyDict_Next(dict, &cursor, &key, &value)) {
    Py_INCREF(value);
    Py_ssize_t position = packer_position(key, likely, plan);
    if (position >= 0 && cells[position] == NULL) {
      cells[position] = value;
      likely = position + 1;
      continue;
    }
    if (PyErr_Occurred()) {
      Py_CLEAR(result);
    } else if (!is_checked) {
      is_checked = 1;
      Py_DECREF(result);
      result = packer_check_keys(dict, plan);
    }
    Py_DECREF(value);
  }
  Py_DECREF(dict);
  if (result != Py_True) return result;
  Py_DECREF(result);
  return packer_fields(out, cells, tags, plan);
}

static int packer_has_extra(PyObject *row) {
  PyObject *extra = PyObject_GetAttr(row, names.extra);
  int has_extra = extra != Py_None;
  if (extra == NULL) packer_decline(PyExc_AttributeError);
  Py_XDECREF(extra);
  return has_extra;
}

/* Returns NULL without an exception if `as_dict` must read the model. */
static PyObject *packer_model(packer_buffer *out, PyObject *row, PyObject *layout, PyObject **cells,
                              const packer_plan *plan) {
  PyObject *keys = PyTuple_GetItem(layout, 0);
  if (keys == Py_None || (PyTuple_GetItem(layout, 2) == Py_True && packer_has_extra(row)))
    return NULL;
  const uint32_t *positions = (uint32_t *)(void *)PyBytes_AsString(PyTuple_GetItem(layout, 1));
  Py_ssize_t count = PyTuple_Size(keys);
  for (Py_ssize_t index = 0; index < count; index++) {
    cells[positions[index]] = PyObject_GetAttr(row, PyTuple_GetItem(keys, index));
    if (cells[positions[index]] != NULL) continue;
    packer_decline(PyExc_StopIteration); /* `as_dict` turns these two into DataError. */
    packer_decline(PyExc_StopAsyncIteration);
    return NULL;
  }
  return packer_fields(out, cells, PyTuple_GetItem(layout, 3), plan);
}

/* Also returns None, for anything that is not a row. It reads no attribute twice. */
static PyObject *packer_row(packer_buffer *out, PyObject *row, PyObject **cells,
                            const packer_plan *plan) {
  if (PyDict_CheckExact(row)) return packer_dict(out, row, cells, names.no_tags, plan);
  PyObject *layout = packer_recall(&plan->layouts, (PyObject *)Py_TYPE(row));
  if (layout == NULL) return NULL;
  PyObject *result = packer_model(out, row, layout, cells, plan);
  if (result == NULL && !PyErr_Occurred()) {
    packer_clear(cells, plan);
    result = PyObject_CallFunctionObjArgs(plan->as_dict, row, NULL);
    if (result != NULL && result != Py_None) {
      PyObject *dict = result;
      result = packer_dict(out, dict, cells, PyTuple_GetItem(layout, 3), plan);
      Py_DECREF(dict);
    }
  }
  Py_DECREF(layout);
  return result;
}

/* Packs a row, and appends it to a batch of the writer if `batch` is given. That keeps the GIL,
 * which the core never takes. `self` is a tuple of the plan's memory and what it borrows. */
static PyObject *packer_run(PyObject *self, PyObject *row, const uint64_t *batch) {
  const packer_plan *plan = (const packer_plan *)(void *)PyBytes_AsString(PyTuple_GetItem(self, 0));
  PyObject *stack[PACKER_STACK_CELLS], **cells = stack;
  size_t cells_size = (size_t)plan->field_count * sizeof *cells;
  if (cells_size > sizeof stack) cells = (PyObject **)PyMem_Malloc(cells_size);
  if (cells == NULL) return PyErr_NoMemory();
  memset(cells, 0, cells_size);
  packer_buffer out;
  packer_start(&out);
  PyObject *result = packer_row(&out, row, cells, plan);
  packer_clear(cells, plan);
  if (result == Py_True && !(batch && (*core.append)(plan->writer, *batch, out.data, out.length))) {
    Py_DECREF(result);
    result = PyBytes_FromStringAndSize((char *)out.data, (Py_ssize_t)out.length);
  }
  packer_free(&out);
  if (cells != stack) PyMem_Free(cells);
  return result;
}

static PyObject *packer_pack(PyObject *self, PyObject *row) { return packer_run(self, row, NULL); }

static PyObject *packer_append(PyObject *self, PyObject *const *arguments, Py_ssize_t count) {
  if (count != 2) return PyErr_Format(PyExc_TypeError, "append takes a batch number and a row");
  uint64_t batch = PyLong_AsUnsignedLongLong(arguments[0]);
  return batch == UINT64_MAX && PyErr_Occurred() ? NULL : packer_run(self, arguments[1], &batch);
}

static PyMethodDef packer_pack_def = {"pack", packer_pack, METH_O, NULL};
static PyMethodDef packer_append_def = {"append", (PyCFunction)(void (*)(void))packer_append,
                                        METH_FASTCALL, NULL};

static PyObject *packer_new(PyObject *module, PyObject *arguments) {
  (void)module;
  packer_plan head;
  PyObject *fields, *owners, *result = NULL;
  unsigned long long converter, writer;
  if (!PyArg_ParseTuple(arguments, "O!(OO)(OO)(OO)(OO)OO(OOOO)KKO", &PyTuple_Type, &fields,
                        &head.positions.function, &head.positions.results,
                        &head.key_checks.function, &head.key_checks.results, &head.layouts.function,
                        &head.layouts.results, &head.readers.function, &head.readers.results,
                        &head.as_dict, &head.refuse, &head.timestamp_type, &head.duration_type,
                        &head.epoch, &head.zero_span, &converter, &writer, &owners))
    return NULL;
  head.days = packer_member_offset(Py_TYPE(head.zero_span), "days");
  head.seconds = packer_member_offset(Py_TYPE(head.zero_span), "seconds");
  head.microseconds = packer_member_offset(Py_TYPE(head.zero_span), "microseconds");
  head.converter = (const nxx_converter *)(uintptr_t)converter;
  head.writer = (const nxx_writer *)(uintptr_t)writer;
  head.field_count = PyTuple_Size(fields);
  size_t size = sizeof head + (size_t)head.field_count * sizeof(packer_field);
  PyObject *self = Py_BuildValue("NO", PyBytes_FromStringAndSize(NULL, (Py_ssize_t)size), arguments);
  if (self == NULL) return NULL;
  packer_plan *plan = (packer_plan *)(void *)PyBytes_AsString(PyTuple_GetItem(self, 0));
  memcpy(plan, &head, sizeof head);
  for (Py_ssize_t index = 0; index < plan->field_count; index++) {
    packer_field *field = &plan->fields[index];
    PyObject *levels;
    if (!PyArg_ParseTuple(PyTuple_GetItem(fields, index), "OpS", &field->key, &field->nullable,
                          &levels))
      goto done;
    field->levels = (const packer_level *)(void *)PyBytes_AsString(levels);
  }
  result = Py_BuildValue("NN", PyCFunction_New(&packer_pack_def, self),
                         PyCFunction_New(&packer_append_def, self));
done:
  Py_DECREF(self);
  return result;
}
