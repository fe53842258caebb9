/* Encodes a value for the core's conversion table, as "Host values" in nervix_client_ext.h
 * describes. It walks built-in types itself, and asks _data/rows.py about all others. */

/* The core has its own limit on depth. This one protects the stack. */
enum { ENCODER_MAX_DEPTH = 256 };

/* Once a value has this many bytes, each part of at least that many is encoded only once. */
enum { ENCODER_LARGE_VALUE_BYTES = 4096, ENCODER_LARGE_PART_BYTES = 64 };

typedef struct {
  packer_buffer out;
  const packer_memo *readers;
  PyObject *parts; /* NULL, or from the address of a part to the part, its start and its length. */
  char refusal;    /* The tag that stands for the value if encoding stops without an exception. */
} encoder;

/* The parts that contain the current one. */
typedef struct encoder_path {
  const struct encoder_path *parent;
  PyObject *part;
} encoder_path;

static int encoder_value(encoder *self, PyObject *value, const encoder_path *parent);

static inline int encoder_head(encoder *self, char kind, uint64_t number) {
  return self->out.length <= PACKER_VALUE_BYTES && packer_put(&self->out, &kind, 1) &&
         packer_bits(&self->out, number, 8);
}

static int encoder_bytes(encoder *self, char kind, const char *bytes, Py_ssize_t size) {
  return size <= PACKER_VALUE_BYTES && encoder_head(self, kind, (uint64_t)size) &&
         packer_put(&self->out, bytes, (size_t)size);
}

static int encoder_tagged(encoder *self, PyObject *tags, PyObject *value,
                          const encoder_path *parent) {
  char *letters;
  Py_ssize_t count;
  return PyBytes_AsStringAndSize(tags, &letters, &count) == 0 &&
         packer_put(&self->out, letters, (size_t)count) && encoder_value(self, value, parent);
}

static int encoder_describe(encoder *self, const encoder_path *path) {
  PyObject *readers = packer_recall(self->readers, (PyObject *)Py_TYPE(path->part));
  if (readers == NULL) return 0;
  PyObject *pair = PyObject_CallFunctionObjArgs(PyTuple_GetItem(readers, 1), path->part, NULL);
  Py_DECREF(readers);
  if (pair == NULL) return 0;
  int encoded = encoder_tagged(self, PyTuple_GetItem(pair, 0), PyTuple_GetItem(pair, 1), path);
  Py_DECREF(pair);
  return encoded;
}

/* Containers are copied, because reading one part may change the others. */
static int encoder_list(encoder *self, const encoder_path *path) {
  PyObject *items = PySequence_Tuple(path->part);
  if (items == NULL) return 0;
  Py_ssize_t count = PyTuple_Size(items);
  int encoded = encoder_head(self, '[', (uint64_t)count);
  for (Py_ssize_t index = 0; encoded && index < count; index++)
    encoded = encoder_value(self, PyTuple_GetItem(items, index), path);
  Py_DECREF(items);
  return encoded;
}

static int encoder_dict(encoder *self, const encoder_path *path) {
  PyObject *entries = PyDict_Copy(path->part), *key, *item;
  if (entries == NULL) return 0;
  int has_names = 1;
  for (Py_ssize_t cursor = 0; has_names && PyDict_Next(entries, &cursor, &key, NULL);)
    has_names = PyUnicode_CheckExact(key);
  int encoded = has_names ? encoder_head(self, '{', (uint64_t)PyDict_Size(entries))
                          : encoder_describe(self, path);
  for (Py_ssize_t cursor = 0; has_names && encoded && PyDict_Next(entries, &cursor, &key, &item);)
    encoded = encoder_value(self, key, path) && encoder_value(self, item, path);
  Py_DECREF(entries);
  return encoded;
}

/* Copies the bytes of a part that was seen before. Returns -1 if it was not. */
static int encoder_repeat(encoder *self, PyObject *part) {
  if (self->parts == NULL) return -1;
  PyObject *address = PyLong_FromVoidPtr(part);
  if (address == NULL) return 0;
  PyObject *known = PyDict_GetItem(self->parts, address);
  Py_DECREF(address);
  if (known == NULL) return -1;
  size_t start = PyLong_AsSize_t(PyTuple_GetItem(known, 1));
  size_t length = PyLong_AsSize_t(PyTuple_GetItem(known, 2));
  packer_buffer *out = &self->out;
  return out->length + length <= PACKER_VALUE_BYTES && packer_reserve(out, length) &&
         packer_put(out, out->data + start, length);
}

static int encoder_remember(encoder *self, PyObject *part, size_t start) {
  size_t length = self->out.length - start;
  if (self->out.length < ENCODER_LARGE_VALUE_BYTES || length < ENCODER_LARGE_PART_BYTES) return 1;
  if (self->parts == NULL && (self->parts = PyDict_New()) == NULL) return 0;
  PyObject *address = PyLong_FromVoidPtr(part);
  if (address == NULL) return 0;
  PyObject *known = Py_BuildValue("Onn", part, (Py_ssize_t)start, (Py_ssize_t)length);
  int stored = known != NULL && PyDict_SetItem(self->parts, address, known) == 0;
  Py_DECREF(address);
  Py_XDECREF(known);
  return stored;
}

static int encoder_part(encoder *self, PyObject *part, const encoder_path *parent) {
  int depth = 0;
  for (const encoder_path *outer = parent; outer != NULL; outer = outer->parent) {
    if (outer->part != part && ++depth < ENCODER_MAX_DEPTH) continue;
    self->refusal = 'Y';
    return 0;
  }
  int encoded = encoder_repeat(self, part);
  if (encoded >= 0) return encoded;
  encoder_path path = {parent, part};
  size_t start = self->out.length;
  if (PyList_CheckExact(part) || PyTuple_CheckExact(part)) {
    encoded = encoder_list(self, &path);
  } else {
    encoded = PyDict_CheckExact(part) ? encoder_dict(self, &path) : encoder_describe(self, &path);
  }
  return encoded && encoder_remember(self, part, start);
}

static int encoder_value(encoder *self, PyObject *value, const encoder_path *parent) {
  if (PyUnicode_CheckExact(value)) {
    Py_ssize_t size;
    const char *text = PyUnicode_AsUTF8AndSize(value, &size);
    if (text != NULL) return encoder_bytes(self, 's', text, size);
    packer_decline(PyExc_UnicodeError);
    if (PyErr_Occurred()) return 0;
  } else if (PyLong_CheckExact(value)) {
    int overflow;
    long long number = PyLong_AsLongLongAndOverflow(value, &overflow);
    if (!overflow) return encoder_head(self, 'i', (uint64_t)number);
  } else if (PyFloat_CheckExact(value)) {
    double number = PyFloat_AsDouble(value);
    uint64_t bits;
    memcpy(&bits, &number, sizeof bits);
    return encoder_head(self, 'f', bits);
  } else if (PyBytes_CheckExact(value)) {
    return encoder_bytes(self, 'y', PyBytes_AsString(value), PyBytes_Size(value));
  } else if (value == Py_None || PyBool_Check(value)) {
    return encoder_head(self, value == Py_None ? '0' : '?', value == Py_True);
  }
  return encoder_part(self, value, parent);
}

/* Fills `self->out`, which the caller frees. Returns 0 only with an exception. */
static int encoder_run(encoder *self, PyObject *tags, PyObject *value, const packer_memo *readers) {
  packer_start(&self->out);
  self->readers = readers;
  self->parts = NULL;
  self->refusal = 'Z';
  int encoded = encoder_tagged(self, tags, value, NULL);
  Py_XDECREF(self->parts);
  if (encoded || PyErr_Occurred()) return encoded;
  self->out.length = 0;
  return packer_put(&self->out, &self->refusal, 1) && encoder_head(self, '0', 0);
}
