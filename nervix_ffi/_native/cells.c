/* The loops that turn columns into rows. The lists that they take are private to the caller. */

static PyObject *cells_split(PyObject *module, PyObject *arguments) {
  (void)module;
  PyObject *data, *offsets;
  int decode;
  if (!PyArg_ParseTuple(arguments, "OSp", &data, &offsets, &decode)) return NULL;
  int is_list = PyList_Check(data);
  const char *bytes = is_list ? "" : PyBytes_AsString(data), *ends = PyBytes_AsString(offsets);
  if (bytes == NULL) return NULL;
  Py_ssize_t count = PyBytes_Size(offsets) / 8 - 1;
  uint64_t total = (uint64_t)PyObject_Size(data), span[2];
  PyObject *cells = PyList_New(count);
  for (Py_ssize_t index = 0; cells != NULL && index < count; index++) {
    memcpy(span, ends + 8 * index, sizeof span);
    Py_ssize_t start = (Py_ssize_t)span[0], size = (Py_ssize_t)(span[1] - span[0]);
    PyObject *cell = span[0] > span[1] || span[1] > total
                         ? PyErr_Format(PyExc_ValueError, "offsets out of range")
                     : is_list ? PyList_GetSlice(data, start, start + size)
                     : decode  ? PyUnicode_DecodeUTF8(bytes + start, size, NULL)
                               : PyBytes_FromStringAndSize(bytes + start, size);
    if (cell == NULL || PyList_SetItem(cells, index, cell) < 0) Py_CLEAR(cells);
  }
  return cells;
}

/* Returns the state that a pickle of the datetime has. The stable ABI lacks datetime's C API, and
 * this is the constructor's fastest argument. */
static PyObject *cells_datetime_state(int64_t nanoseconds) {
  const int64_t day_us = INT64_C(86400000000);
  /* Counts from 1 March of year 0, so that a leap day ends its year and nothing is negative. */
  int64_t us = nanoseconds / 1000 - (nanoseconds % 1000 < 0) + 719468 * day_us;
  uint32_t days = (uint32_t)(us / day_us), of_era = days % 146097;
  uint32_t years = (of_era - of_era / 1460 + of_era / 36524 - of_era / 146096) / 365;
  uint32_t of_year = of_era - (365 * years + years / 4 - years / 100);
  uint32_t months = (5 * of_year + 2) / 153, year = days / 146097 * 400 + years + (months >= 10);
  uint32_t seconds = (uint32_t)(us % day_us / 1000000), fraction = (uint32_t)(us % 1000000);
  uint8_t state[] = {
      (uint8_t)(year >> 8),
      (uint8_t)year,
      (uint8_t)((months + 2) % 12 + 1),
      (uint8_t)(of_year - (153 * months + 2) / 5 + 1),
      (uint8_t)(seconds / 3600),
      (uint8_t)(seconds / 60 % 60),
      (uint8_t)(seconds % 60),
      (uint8_t)(fraction >> 16),
      (uint8_t)(fraction >> 8),
      (uint8_t)fraction,
  };
  return PyBytes_FromStringAndSize((char *)state, sizeof state);
}

static PyObject *cells_datetimes(PyObject *module, PyObject *arguments) {
  (void)module;
  PyObject *kind, *utc;
  const char *values;
  Py_ssize_t size;
  if (!PyArg_ParseTuple(arguments, "y#OO", &values, &size, &kind, &utc)) return NULL;
  PyObject *cells = PyList_New(size / 8);
  for (Py_ssize_t index = 0; cells != NULL && index < size / 8; index++) {
    int64_t nanoseconds;
    memcpy(&nanoseconds, values + 8 * index, sizeof nanoseconds);
    PyObject *state = cells_datetime_state(nanoseconds);
    PyObject *cell = state == NULL ? NULL : PyObject_CallFunctionObjArgs(kind, state, utc, NULL);
    Py_XDECREF(state);
    if (cell == NULL || PyList_SetItem(cells, index, cell) < 0) Py_CLEAR(cells);
  }
  return cells;
}

static PyObject *cells_mask(PyObject *module, PyObject *arguments) {
  (void)module;
  PyObject *cells, *states, *redacted;
  if (!PyArg_ParseTuple(arguments, "O!SO", &PyList_Type, &cells, &states, &redacted)) return NULL;
  const char *state = PyBytes_AsString(states);
  for (Py_ssize_t index = 0, count = PyBytes_Size(states); index < count; index++) {
    if (state[index] == NX_CELL_VALUE) continue;
    PyObject *cell = state[index] == NX_CELL_NULL ? Py_None : redacted;
    if (PyList_SetItem(cells, index, Py_NewRef(cell)) < 0) return NULL;
  }
  return Py_BuildValue("");
}

static PyObject *cells_zip(PyObject *module, PyObject *arguments) {
  (void)module;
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
