/* Packs one dict for a writer; see _data/packer.py. It needs the interpreter, which the core does
 * not link. It accepts only values that need no conversion, by the same tests as cells.c. */

enum { PACKER_STACK_BYTES = 512 };

/* A growing buffer. Each call has its own, because a time zone can run arbitrary Python code. */
typedef struct {
  uint8_t *data;
  size_t length, capacity;
  uint8_t stack[PACKER_STACK_BYTES];
} packer_row;

/* A level of a field: a code of `struct`, 's' (str), 'y' (bytes), 't' (DATETIME), 'u' (DURATION),
 * 'v' (VEC) or 'a' (ARRAY), and the width of a number or the length of an ARRAY. */
typedef struct {
  uint32_t code, size;
} packer_level;

typedef struct {
  PyObject *name;
  const packer_level *levels;
  int nullable;
} packer_field;

/* The arguments of packer_new, unpacked. It borrows from them, and they are immutable. */
typedef struct {
  const nxx_writer *writer;
  PyObject *timestamp_type, *duration_type, *epoch, *zero_span;
  Py_ssize_t field_count;
  packer_field fields[];
} packer_plan;

static PyObject *packer_days, *packer_seconds, *packer_microseconds;

/* The functions that return int return 0 if they cannot pack the value, perhaps with an error. */
static int packer_grow(packer_row *row, size_t length) {
  size_t capacity = 2 * (row->length + length);
  uint8_t *data = length > UINT32_MAX ? NULL : (uint8_t *)PyMem_Malloc(capacity);
  if (data == NULL) return 0;
  memcpy(data, row->data, row->length);
  if (row->data != row->stack) PyMem_Free(row->data);
  row->data = data;
  row->capacity = capacity;
  return 1;
}

static inline int packer_put(packer_row *row, const void *bytes, size_t length) {
  if (length > row->capacity - row->length && !packer_grow(row, length)) return 0;
  memcpy(row->data + row->length, bytes, length); /* Little-endian, as the core. */
  row->length += length;
  return 1;
}

static int packer_count(packer_row *row, Py_ssize_t count) {
  uint32_t narrow = (uint32_t)count;
  return (Py_ssize_t)narrow == count && packer_put(row, &narrow, sizeof narrow);
}

static int packer_attribute(PyObject *object, PyObject *name, int64_t *value) {
  PyObject *attribute = PyObject_GetAttr(object, name);
  if (attribute == NULL) return 0;
  *value = PyLong_AsLongLong(attribute);
  Py_DECREF(attribute);
  return !PyErr_Occurred();
}

/* Packs the integer subclass `exact`, or a value of the same type as `zero` as its distance. */
static int packer_time(packer_row *row, PyObject *cell, PyObject *exact, PyObject *zero) {
  int64_t nanoseconds, days, seconds, microseconds;
  if ((PyObject *)Py_TYPE(cell) == exact) {
    nanoseconds = PyLong_AsLongLong(cell);
    return !PyErr_Occurred() && packer_put(row, &nanoseconds, sizeof nanoseconds);
  }
  if (Py_TYPE(cell) != Py_TYPE(zero)) return 0;
  PyObject *span = PyNumber_Subtract(cell, zero); /* Fails for a naive datetime. */
  if (span == NULL) return 0;
  int read = packer_attribute(span, packer_days, &days) &&
             packer_attribute(span, packer_seconds, &seconds) &&
             packer_attribute(span, packer_microseconds, &microseconds);
  Py_DECREF(span);
  if (!read || days < -106750 || days > 106750) return 0; /* 64 bits hold 106,751 days. */
  nanoseconds = ((days * 86400 + seconds) * 1000000 + microseconds) * 1000;
  return packer_put(row, &nanoseconds, sizeof nanoseconds);
}

static int packer_cell(packer_row *row, PyObject *cell, const packer_level *level,
                       const packer_plan *plan);

static int packer_list(packer_row *row, PyObject *cell, const packer_level *level,
                       const packer_plan *plan) {
  if (!PyList_CheckExact(cell) && !PyTuple_CheckExact(cell)) return 0;
  PyObject *items = PySequence_Tuple(cell); /* Another thread may change a list meanwhile. */
  if (items == NULL) return 0;
  Py_ssize_t count = PyTuple_Size(items);
  int packed = level->code == 'v' ? packer_count(row, count) : count == (Py_ssize_t)level->size;
  for (Py_ssize_t index = 0; packed && index < count; index++)
    packed = packer_cell(row, PyTuple_GetItem(items, index), level + 1, plan);
  Py_DECREF(items);
  return packed;
}

static int packer_cell(packer_row *row, PyObject *cell, const packer_level *level,
                       const packer_plan *plan) {
  const char *bytes = NULL;
  Py_ssize_t size = 0;
  uint64_t bits = 0;
  switch (level->code) {
    case 'v':
    case 'a':
      return packer_list(row, cell, level, plan);
    case 't':
      return packer_time(row, cell, plan->timestamp_type, plan->epoch);
    case 'u':
      return packer_time(row, cell, plan->duration_type, plan->zero_span);
    case 's':
      if (PyUnicode_CheckExact(cell)) bytes = PyUnicode_AsUTF8AndSize(cell, &size);
      break;
    case 'y':
      if (!PyBytes_CheckExact(cell)) return 0;
      bytes = PyBytes_AsString(cell);
      size = PyBytes_Size(cell);
      break;
    default:
      if (!cells_number(cell, (int)level->code, (int)level->size, &bits)) return 0;
      if (!packer_put(row, &bits, sizeof bits)) return 0; /* A fixed size needs no call. */
      row->length -= sizeof bits - level->size;
      return 1;
  }
  return bytes != NULL && packer_count(row, size) && packer_put(row, bytes, (size_t)size);
}

static int packer_fields(packer_row *row, PyObject *dict, const packer_plan *plan) {
  Py_ssize_t found = 0;
  for (Py_ssize_t index = 0; index < plan->field_count; index++) {
    const packer_field *field = &plan->fields[index];
    PyObject *cell = cells_get(dict, field->name);
    if (cell == NULL && PyErr_Occurred()) return 0;
    uint8_t present = cell != NULL && cell != Py_None;
    int packed = field->nullable ? packer_put(row, &present, 1) : present;
    if (packed && present) packed = packer_cell(row, cell, field->levels, plan);
    found += cell != NULL;
    Py_XDECREF(cell);
    if (!packed) return 0;
  }
  return found == PyDict_Size(dict); /* Otherwise some key has no field. */
}

/* Returns 1 if the dict was packed, 0 if it needs the general conversion, and -1 on an error. */
static int packer_fill(packer_row *row, PyObject *dict, const packer_plan *plan) {
  row->data = row->stack;
  row->length = 0;
  row->capacity = sizeof row->stack;
  if (PyDict_CheckExact(dict) && packer_fields(row, dict, plan)) return 1;
  if (!PyErr_Occurred()) return 0;
  /* Any other exception comes from the user's code, such as a signal handler. */
  if (!PyErr_ExceptionMatches(PyExc_OverflowError) && !PyErr_ExceptionMatches(PyExc_TypeError) &&
      !PyErr_ExceptionMatches(PyExc_UnicodeError))
    return -1;
  PyErr_Clear();
  return 0;
}

static void packer_free(packer_row *row) {
  if (row->data != row->stack) PyMem_Free(row->data);
}

/* The two functions are bound to a tuple of the plan's memory and the objects that it borrows. */
static packer_plan *packer_plan_of(PyObject *self) {
  return (packer_plan *)(void *)PyBytes_AsString(PyTuple_GetItem(self, 0));
}

/* pack(row): returns the packed row, or None. */
static PyObject *packer_pack(PyObject *self, PyObject *dict) {
  packer_row row;
  PyObject *result = NULL;
  int packed = packer_fill(&row, dict, packer_plan_of(self));
  if (packed > 0) result = PyBytes_FromStringAndSize((char *)row.data, (Py_ssize_t)row.length);
  if (packed == 0) result = Py_BuildValue("");
  packer_free(&row);
  return result;
}

/* append(batch, row): packs the row and returns the result of nxx_writer_append. It keeps the GIL,
 * which the core never takes. */
static PyObject *packer_append(PyObject *self, PyObject *const *arguments, Py_ssize_t count) {
  if (count != 2) return PyErr_Format(PyExc_TypeError, "append takes a batch number and a row");
  uint64_t batch = PyLong_AsUnsignedLongLong(arguments[0]);
  if (batch == UINT64_MAX && PyErr_Occurred()) return NULL;
  const packer_plan *plan = packer_plan_of(self);
  packer_row row;
  int packed = packer_fill(&row, arguments[1], plan);
  int appended = packed > 0 && nxx_writer_append(plan->writer, batch, row.data, row.length);
  packer_free(&row);
  return packed < 0 ? NULL : PyBool_FromLong(appended);
}

static PyMethodDef packer_pack_def = {"pack", packer_pack, METH_O, NULL};
static PyMethodDef packer_append_def = {"append", (PyCFunction)(void (*)(void))packer_append,
                                        METH_FASTCALL, NULL};

/* Returns the two functions. See RowPacker for the arguments. */
static PyObject *packer_new(PyObject *arguments) {
  if (packer_microseconds == NULL) {
    if ((packer_days = PyUnicode_InternFromString("days")) == NULL) return NULL;
    if ((packer_seconds = PyUnicode_InternFromString("seconds")) == NULL) return NULL;
    if ((packer_microseconds = PyUnicode_InternFromString("microseconds")) == NULL) return NULL;
  }
  packer_plan head;
  PyObject *fields, *owner, *result = NULL;
  unsigned long long address;
  if (!PyArg_ParseTuple(arguments, "O!(OOOO)KO", &PyTuple_Type, &fields, &head.timestamp_type,
                        &head.duration_type, &head.epoch, &head.zero_span, &address, &owner))
    return NULL;
  head.writer = (const nxx_writer *)(uintptr_t)address;
  head.field_count = PyTuple_Size(fields);
  size_t size = sizeof head + (size_t)head.field_count * sizeof(packer_field);
  PyObject *self = Py_BuildValue("NO", PyBytes_FromStringAndSize(NULL, (Py_ssize_t)size), arguments);
  if (self == NULL) return NULL;
  packer_plan *plan = packer_plan_of(self);
  memcpy(plan, &head, sizeof head);
  for (Py_ssize_t index = 0; index < plan->field_count; index++) {
    packer_field *field = &plan->fields[index];
    PyObject *levels;
    if (!PyArg_ParseTuple(PyTuple_GetItem(fields, index), "UpS", &field->name, &field->nullable,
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

void *nervix_packer_new(void) { return (void *)packer_new; }
