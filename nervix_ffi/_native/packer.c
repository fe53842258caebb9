/* Packs a row in the form that "Writers" in nervix_client_ext.h describes; see _data/packer.py.
 * It accepts only values that need no conversion, and hands any other row back to Python. */

enum { PACKER_STACK_BYTES = 512, PACKER_STACK_CELLS = 32 };

/* A growing buffer. Each call has its own, because reading a value can run any Python code. */
typedef struct {
  uint8_t *data;
  size_t length, capacity;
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

/* The arguments of new_packer, which _capi.pyi explains. It borrows from them. */
typedef struct {
  const nxx_writer *writer;
  PyObject *positions, *find_position, *find_layout, *find_reader, *as_dict, *encode;
  PyObject *timestamp_type, *duration_type, *epoch, *zero_span;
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

static int packer_grow(packer_buffer *out, size_t length) {
  size_t capacity = 2 * (out->length + length);
  uint8_t *data = length > UINT32_MAX ? NULL : (uint8_t *)PyMem_Malloc(capacity);
  if (data == NULL) return 0;
  memcpy(data, out->data, out->length);
  if (out->data != out->stack) PyMem_Free(out->data);
  out->data = data;
  out->capacity = capacity;
  return 1;
}

static inline int packer_put(packer_buffer *out, const void *bytes, size_t length) {
  if (length > out->capacity - out->length && !packer_grow(out, length)) return 0;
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

static int packer_bytes(packer_buffer *out, const char *bytes, Py_ssize_t size) {
  return packer_count(out, size) && packer_put(out, bytes, (size_t)size);
}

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

static int packer_span_part(PyObject *span, PyObject *name, int64_t *value) {
  PyObject *part = PyObject_GetAttr(span, name);
  if (part == NULL) return 0;
  *value = PyLong_AsLong(part); /* An exact timedelta has small integers. */
  Py_DECREF(part);
  return 1;
}

/* Packs the integer subclass `exact`, or a value of the same type as `zero` as its distance. */
static int packer_time(packer_buffer *out, PyObject *cell, const packer_level *level,
                       PyObject *exact, PyObject *zero) {
  if ((PyObject *)Py_TYPE(cell) == exact || (level->size && PyLong_CheckExact(cell)))
    return packer_integer(out, cell, 1, 8);
  if (Py_TYPE(cell) != Py_TYPE(zero)) return 0;
  PyObject *span = PyNumber_Subtract(cell, zero);
  if (span == NULL) return packer_decline(PyExc_TypeError); /* It has no zone. */
  int64_t days, seconds, microseconds;
  int read = packer_span_part(span, names.days, &days) &&
             packer_span_part(span, names.seconds, &seconds) &&
             packer_span_part(span, names.microseconds, &microseconds);
  Py_DECREF(span);
  if (!read || days < -106750 || days > 106750) return 0; /* 64 bits hold 106,751 days. */
  return packer_bits(out, (uint64_t)(((days * 86400 + seconds) * 1000000 + microseconds) * 1000), 8);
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
  char text[36], *next = text;
  for (int digit = 0; digit < 32; digit++) {
    if (digit == 8 || digit == 12 || digit == 16 || digit == 20) *next++ = '-';
    *next++ = "0123456789abcdef"[halves[digit / 16] >> (60 - 4 * (digit % 16)) & 15];
  }
  return packer_bytes(out, text, sizeof text);
}

static int packer_cell(packer_buffer *out, PyObject *cell, const packer_level *level, int nullable,
                       const packer_plan *plan);

static int packer_list(packer_buffer *out, PyObject *cell, const packer_level *level,
                       const packer_plan *plan) {
  if (!PyList_CheckExact(cell) && !PyTuple_CheckExact(cell)) return 0;
  PyObject *items = PySequence_Tuple(cell); /* Another thread may change a list meanwhile. */
  if (items == NULL) return 0;
  Py_ssize_t count = PyTuple_Size(items);
  int packed = level->code == 'v' ? packer_count(out, count) : count == (Py_ssize_t)level->size;
  for (Py_ssize_t index = 0; packed && index < count; index++)
    packed = packer_cell(out, PyTuple_GetItem(items, index), level + 1, 0, plan);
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
      return packer_time(out, cell, level, plan->timestamp_type, plan->epoch);
    case 'd':
      return packer_time(out, cell, level, plan->duration_type, plan->zero_span);
    case 'v':
    case 'a':
      return packer_list(out, cell, level, plan);
    default:
      return 0;
  }
}

/* Packs a value, or else the plain value that it stands for, such as that of an Enum member. */
static int packer_cell(packer_buffer *out, PyObject *cell, const packer_level *level, int nullable,
                       const packer_plan *plan) {
  size_t start = out->length;
  if (packer_exact(out, cell, level, nullable, plan)) return 1;
  if (PyErr_Occurred()) return 0;
  out->length = start;
  PyObject *reader = PyObject_CallFunctionObjArgs(plan->find_reader, Py_TYPE(cell), NULL);
  if (reader == NULL) return packer_decline(PyExc_TypeError); /* The class has no hash. */
  int packed;
  if (reader == Py_None) {
    packed = level->code == 's' && (!nullable || packer_bits(out, 1, 1)) && packer_uuid(out, cell);
  } else {
    PyObject *plain = PyObject_CallFunctionObjArgs(reader, cell, NULL);
    packed = plain != NULL && plain != cell && packer_exact(out, plain, level, nullable, plan);
    Py_XDECREF(plain);
  }
  Py_DECREF(reader);
  return packed;
}

/* Returns the position of a key's field, or -1. Keys usually come in the order of the fields. */
static Py_ssize_t packer_position(PyObject *key, Py_ssize_t likely, const packer_plan *plan) {
  if (likely < plan->field_count && plan->fields[likely].key == key) return likely;
  if (!PyUnicode_CheckExact(key)) return -1;
  PyObject *known = PyDict_GetItemWithError(plan->positions, key); /* Never removed or replaced. */
  if (known != NULL) return PyLong_AsSsize_t(known);
  PyObject *found = PyObject_CallFunctionObjArgs(plan->find_position, key, NULL);
  Py_ssize_t position = found == NULL ? -1 : PyLong_AsSsize_t(found);
  Py_XDECREF(found);
  return position;
}

/* Yields borrowed keys and values: those of a dict, or of two tuples of the same length. */
static inline int packer_next(PyObject *keys, PyObject *values, Py_ssize_t *cursor, PyObject **key,
                              PyObject **value) {
  if (keys == NULL) return PyDict_Next(values, cursor, key, value);
  if (*cursor == PyTuple_Size(keys)) return 0;
  *key = PyTuple_GetItem(keys, *cursor);
  *value = PyTuple_GetItem(values, (*cursor)++);
  return 1;
}

/* Takes a reference to every value before it reads any, because reading may change the row. */
static int packer_fields(packer_buffer *out, PyObject *keys, PyObject *values,
                         const packer_plan *plan) {
  PyObject *stack[PACKER_STACK_CELLS] = {NULL}, **cells = stack, *key, *value;
  if (plan->field_count > PACKER_STACK_CELLS)
    cells = (PyObject **)PyMem_Calloc((size_t)plan->field_count, sizeof *cells);
  if (cells == NULL) return 0;
  int packed = 1;
  Py_ssize_t cursor = 0, position = -1;
  while (packed && packer_next(keys, values, &cursor, &key, &value)) {
    Py_INCREF(key);
    Py_INCREF(value);
    position = packer_position(key, position + 1, plan);
    Py_DECREF(key);
    packed = position >= 0 && position < plan->field_count && cells[position] == NULL;
    if (packed) cells[position] = value;
    if (!packed) Py_DECREF(value);
  }
  for (position = 0; position < plan->field_count; position++) {
    const packer_field *field = &plan->fields[position];
    PyObject *cell = cells[position] == NULL ? Py_None : cells[position];
    packed = packed && packer_cell(out, cell, field->levels, field->nullable, plan);
    Py_XDECREF(cells[position]);
  }
  if (cells != stack) PyMem_Free(cells);
  return packed;
}

/* The functions that take a row return True if they packed it, and else what `encode` makes of its
 * values. Neither reads an attribute twice. */
static PyObject *packer_values(packer_buffer *out, PyObject *keys, PyObject *values,
                               const packer_plan *plan) {
  if (packer_fields(out, keys, values, plan)) return Py_NewRef(Py_True);
  if (PyErr_Occurred()) return NULL;
  return PyObject_CallFunctionObjArgs(plan->encode, values, keys, NULL);
}

static PyObject *packer_dict(packer_buffer *out, PyObject *dict, const packer_plan *plan) {
#ifdef Py_GIL_DISABLED /* PyDict_Next is not safe on a dict that another thread can change. */
  PyObject *copy = PyDict_Copy(dict);
  PyObject *result = copy == NULL ? NULL : packer_values(out, NULL, copy, plan);
  Py_XDECREF(copy);
  return result;
#else
  return packer_values(out, NULL, dict, plan);
#endif
}

/* Returns the attributes of a model as a tuple, or NULL if `as_dict` must read it. */
static PyObject *packer_attributes(PyObject *row, PyObject *keys, int may_have_extra) {
  if (may_have_extra) {
    PyObject *extra = PyObject_GetAttr(row, names.extra);
    int has_none = extra == Py_None;
    Py_XDECREF(extra);
    if (extra == NULL) packer_decline(PyExc_AttributeError);
    if (!has_none) return NULL;
  }
  Py_ssize_t count = PyTuple_Size(keys);
  PyObject *values = PyTuple_New(count);
  /* Attributes run the user's code, which could find the unfinished tuple through the collector. */
  if (values != NULL && count > 0) PyObject_GC_UnTrack(values);
  for (Py_ssize_t index = 0; values != NULL && index < count; index++) {
    PyObject *value = PyObject_GetAttr(row, PyTuple_GetItem(keys, index));
    if (value == NULL || PyTuple_SetItem(values, index, value) < 0) Py_CLEAR(values);
  }
  if (values == NULL) { /* `as_dict` turns these into DataError. */
    packer_decline(PyExc_StopIteration);
    packer_decline(PyExc_StopAsyncIteration);
  }
  return values;
}

/* Also returns None, for anything that is not a row. */
static PyObject *packer_row(packer_buffer *out, PyObject *row, const packer_plan *plan) {
  if (PyDict_CheckExact(row)) return packer_dict(out, row, plan);
  PyObject *layout = PyObject_CallFunctionObjArgs(plan->find_layout, Py_TYPE(row), NULL);
  if (layout == NULL) return NULL;
  PyObject *keys = layout == Py_None ? NULL : PyTuple_GetItem(layout, 0);
  PyObject *values = NULL, *result = NULL;
  if (keys != NULL) values = packer_attributes(row, keys, PyTuple_GetItem(layout, 1) == Py_True);
  if (values != NULL) {
    result = packer_values(out, keys, values, plan);
  } else if (!PyErr_Occurred()) {
    values = PyObject_CallFunctionObjArgs(plan->as_dict, row, NULL);
    if (values != NULL)
      result = values == Py_None ? Py_NewRef(Py_None) : packer_dict(out, values, plan);
  }
  Py_XDECREF(values);
  Py_DECREF(layout);
  return result;
}

/* Packs a row, and appends it to a batch of the writer if `batch` is given. That keeps the GIL,
 * which the core never takes. `self` is a tuple of the plan's memory and what it borrows. */
static PyObject *packer_run(PyObject *self, PyObject *row, const uint64_t *batch) {
  const packer_plan *plan = (const packer_plan *)(void *)PyBytes_AsString(PyTuple_GetItem(self, 0));
  packer_buffer out;
  out.data = out.stack;
  out.length = 0;
  out.capacity = sizeof out.stack;
  PyObject *result = packer_row(&out, row, plan);
  if (result == Py_True && !(batch && (*core.append)(plan->writer, *batch, out.data, out.length))) {
    Py_DECREF(result);
    result = PyBytes_FromStringAndSize((char *)out.data, (Py_ssize_t)out.length);
  }
  if (out.data != out.stack) PyMem_Free(out.data);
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
  PyObject *fields, *owner, *result = NULL;
  unsigned long long address;
  if (!PyArg_ParseTuple(arguments, "O!O!O(OOOO)(OOOO)KO", &PyTuple_Type, &fields, &PyDict_Type,
                        &head.positions, &head.find_position, &head.find_layout, &head.find_reader,
                        &head.as_dict, &head.encode, &head.timestamp_type, &head.duration_type,
                        &head.epoch, &head.zero_span, &address, &owner))
    return NULL;
  head.writer = (const nxx_writer *)(uintptr_t)address;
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
