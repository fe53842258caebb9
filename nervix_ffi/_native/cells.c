/* The loops over Python objects that dominate row conversion; see cells.py. They need the
 * interpreter, which the core does not link. They only copy: the core makes every decision. */

#include <float.h>
#include <math.h>
#include <stdint.h>
#include <string.h>

#include "nervix_client.h"

/* In the stable ABI since 3.10, but hidden if cffi defines Py_LIMITED_API without a version. */
PyAPI_FUNC(const char *) PyUnicode_AsUTF8AndSize(PyObject *, Py_ssize_t *);

/* Returns a new reference to row[key], or NULL, with no exception set if a dict lacks the key. */
static PyObject *cells_get(PyObject *row, PyObject *key) {
  PyObject *cell = row;
  if (key != Py_None) {
    if (!PyDict_CheckExact(row)) return PyObject_GetItem(row, key);
#ifdef Py_GIL_DISABLED
    PyDict_GetItemRef(row, key, &cell);
    return cell;
#else
    cell = PyDict_GetItemWithError(row, key);
#endif
  }
  Py_XINCREF(cell);
  return cell;
}

/* Stores a number of exactly the expected type in the low bytes of `bits`. Returns 0 otherwise. */
static int cells_number(PyObject *cell, int code, int width, uint64_t *bits) {
  if (code == '?') {
    *bits = cell == Py_True;
    return PyBool_Check(cell);
  }
  if (code == 'f' || code == 'd') {
    int is_integer = PyLong_CheckExact(cell);
    if (!is_integer && !PyFloat_CheckExact(cell)) return 0;
    double value = PyFloat_AsDouble(cell);
    double exact_below = code == 'f' ? 16777216.0 : 9007199254740992.0;
    if (is_integer && (PyErr_Occurred() || fabs(value) >= exact_below)) return 0;
    if (code == 'd') {
      memcpy(bits, &value, sizeof value);
      return 1;
    }
    if (fabs(value) > FLT_MAX && fabs(value) <= DBL_MAX) return 0;
    float narrow = (float)value;
    memcpy(bits, &narrow, sizeof narrow);
    return 1;
  }
  if (!PyLong_CheckExact(cell)) return 0;
  int is_signed = code >= 'a';
  *bits = is_signed ? (uint64_t)PyLong_AsLongLong(cell) : PyLong_AsUnsignedLongLong(cell);
  if (*bits == UINT64_MAX && PyErr_Occurred()) return 0;
  uint64_t above_minimum = *bits + ((uint64_t)is_signed << (8 * width - 1));
  return width == 8 || above_minimum >> (8 * width) == 0;
}

/* Appends a str ('s') or bytes ('y') to a bytearray of which `used` bytes are filled. */
static int cells_append(PyObject *cell, int code, PyObject *data, Py_ssize_t *used) {
  const char *bytes = NULL;
  Py_ssize_t size = 0;
  if (code == 's' && PyUnicode_CheckExact(cell)) {
    bytes = PyUnicode_AsUTF8AndSize(cell, &size);
  } else if (code == 'y' && PyBytes_CheckExact(cell)) {
    bytes = PyBytes_AsString(cell);
    size = PyBytes_Size(cell);
  }
  if (bytes == NULL || size > PY_SSIZE_T_MAX / 2 - *used) return 0;
  Py_ssize_t end = *used + size;
  if (end > PyByteArray_Size(data) && PyByteArray_Resize(data, 2 * end) < 0) return 0;
  memcpy(PyByteArray_AsString(data) + *used, bytes, (size_t)size);
  *used = end;
  return 1;
}

static PyObject *cells_pack(PyObject *arguments) {
  PyObject *rows, *key, *result = NULL;
  int code, width, nullable;
  if (!PyArg_ParseTuple(arguments, "O!OCip", &PyTuple_Type, &rows, &key, &code, &width, &nullable))
    return NULL;
  if (width < 1 || width > 8) return PyErr_Format(PyExc_ValueError, "invalid width");
  Py_ssize_t count = PyTuple_Size(rows), found = 0, used = 0;
  int varlen = code == 's' || code == 'y';
  PyObject *states = PyBytes_FromStringAndSize(NULL, count);
  PyObject *slots = PyBytes_FromStringAndSize(NULL, (count + varlen) * width);
  PyObject *data = PyByteArray_FromStringAndSize(NULL, 0);
  if (states == NULL || slots == NULL || data == NULL) goto done;
  char *state = PyBytes_AsString(states), *slot = PyBytes_AsString(slots);
  if (varlen) memset(slot, 0, (size_t)width);
  for (Py_ssize_t index = 0; index < count; index++) {
    PyObject *cell = cells_get(PyTuple_GetItem(rows, index), key);
    if (cell == NULL && PyErr_Occurred()) goto done;
    uint64_t bits = 0;
    int is_null = cell == NULL || cell == Py_None;
    int fits = is_null  ? nullable
               : varlen ? cells_append(cell, code, data, &used)
                        : cells_number(cell, code, width, &bits);
    found += cell != NULL;
    Py_XDECREF(cell);
    if (!fits) {
      if (!PyErr_ExceptionMatches(PyExc_MemoryError)) PyErr_SetNone(PyExc_TypeError);
      goto done;
    }
    if (varlen) bits = (uint64_t)used;
    state[index] = is_null ? NX_CELL_NULL : NX_CELL_VALUE;
    memcpy(slot + (index + varlen) * width, &bits, (size_t)width); /* Little-endian, as the core. */
  }
  if (PyByteArray_Resize(data, used) == 0)
    result = Py_BuildValue("OOOn", states, slots, data, found);
done:
  Py_XDECREF(states);
  Py_XDECREF(slots);
  Py_XDECREF(data);
  return result;
}

static PyObject *cells_split(PyObject *arguments) {
  PyObject *data, *offsets;
  int decode;
  if (!PyArg_ParseTuple(arguments, "SSp", &data, &offsets, &decode)) return NULL;
  const char *bytes = PyBytes_AsString(data), *ends = PyBytes_AsString(offsets);
  Py_ssize_t count = PyBytes_Size(offsets) / 8 - 1;
  uint64_t total = (uint64_t)PyBytes_Size(data), span[2];
  PyObject *cells = PyList_New(count);
  for (Py_ssize_t index = 0; cells != NULL && index < count; index++) {
    memcpy(span, ends + 8 * index, sizeof span);
    Py_ssize_t size = (Py_ssize_t)(span[1] - span[0]);
    PyObject *cell = span[0] > span[1] || span[1] > total
                         ? PyErr_Format(PyExc_ValueError, "offsets out of range")
                     : decode ? PyUnicode_DecodeUTF8(bytes + span[0], size, NULL)
                              : PyBytes_FromStringAndSize(bytes + span[0], size);
    if (cell == NULL || PyList_SetItem(cells, index, cell) < 0) Py_CLEAR(cells);
  }
  return cells;
}

static PyObject *cells_mask(PyObject *arguments) {
  PyObject *cells, *states, *redacted;
  if (!PyArg_ParseTuple(arguments, "O!SO", &PyList_Type, &cells, &states, &redacted)) return NULL;
  const char *state = PyBytes_AsString(states);
  for (Py_ssize_t index = 0, count = PyBytes_Size(states); index < count; index++) {
    if (state[index] == NX_CELL_VALUE) continue;
    PyObject *cell = state[index] == NX_CELL_NULL ? Py_None : redacted;
    Py_INCREF(cell);
    if (PyList_SetItem(cells, index, cell) < 0) return NULL;
  }
  return Py_BuildValue("");
}

static PyObject *cells_zip(PyObject *arguments) {
  PyObject *names, *columns;
  Py_ssize_t count;
  if (!PyArg_ParseTuple(arguments, "O!O!n", &PyTuple_Type, &names, &PyTuple_Type, &columns, &count))
    return NULL;
  Py_ssize_t width = PyTuple_Size(names);
  PyObject *rows = PyList_New(0), *previous = NULL;
  for (Py_ssize_t index = 0; rows != NULL && index < count; index++) {
    /* Overwriting a copy is faster than inserting the keys again. */
    PyObject *row = previous == NULL ? PyDict_New() : PyDict_Copy(previous);
    for (Py_ssize_t field = 0; row != NULL && field < width; field++) {
      PyObject *column = PyTuple_GetItem(columns, field);
      PyObject *cell = column == NULL ? NULL : PyList_GetItem(column, index);
      if (cell == NULL || PyDict_SetItem(row, PyTuple_GetItem(names, field), cell) < 0)
        Py_CLEAR(row);
    }
    if (row == NULL || PyList_Append(rows, row) < 0) Py_CLEAR(rows);
    previous = row; /* The list keeps it alive. */
    Py_XDECREF(row);
  }
  return rows;
}

void *nervix_cells_pack(void) { return (void *)cells_pack; }
void *nervix_cells_split(void) { return (void *)cells_split; }
void *nervix_cells_mask(void) { return (void *)cells_mask; }
void *nervix_cells_zip(void) { return (void *)cells_zip; }
