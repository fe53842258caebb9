/* The iterator behind Subscription.rows; see Cursor.iterate. It calls the library without releasing
 * the GIL, and no signal handler can run between taking a row and returning it. */

typedef struct {
  PyObject_HEAD
  const nxx_subscription *subscription;
  PyObject *pointer; /* Keeps the subscription alive. */
  PyObject *decode;
  PyObject *latest; /* A list of one item: the latest DecodedRows, or None. */
} nervix_rows;

static int rows_traverse(PyObject *self, visitproc visit, void *arg) {
  nervix_rows *rows = (nervix_rows *)self;
  Py_VISIT(Py_TYPE(self));
  Py_VISIT(rows->decode);
  Py_VISIT(rows->latest);
  return 0;
}

static void rows_dealloc(PyObject *self) {
  nervix_rows *rows = (nervix_rows *)self;
  PyTypeObject *type = Py_TYPE(self);
  PyObject_GC_UnTrack(self);
  Py_XDECREF(rows->pointer);
  Py_XDECREF(rows->decode);
  Py_XDECREF(rows->latest);
  PyObject_GC_Del(self);
  Py_DECREF((PyObject *)type);
}

/* Removes the row at a position from a DecodedRows, so that no other thread converts the same
 * object. Returns None if it is not there. */
static PyObject *rows_remove(PyObject *decoded, uint64_t position) {
  if (decoded == Py_None) return Py_BuildValue("");
  PyObject *start = PyTuple_GetItem(decoded, 0), *list = PyTuple_GetItem(decoded, 1);
  if (start == NULL || list == NULL) return NULL;
  uint64_t index = position - PyLong_AsUnsignedLongLong(start);
  if (index >= (uint64_t)PyList_Size(list)) return Py_BuildValue("");
  PyObject *row;
#ifdef Py_GIL_DISABLED /* A function that locks the list again could suspend the section. */
  Py_BEGIN_CRITICAL_SECTION(list);
  row = PyList_GET_ITEM(list, (Py_ssize_t)index);
  PyList_SET_ITEM(list, (Py_ssize_t)index, Py_NewRef(Py_None));
  Py_END_CRITICAL_SECTION();
#else
  row = PySequence_GetItem(list, (Py_ssize_t)index);
  if (row != NULL && PySequence_SetItem(list, (Py_ssize_t)index, Py_None) < 0) Py_CLEAR(row);
#endif
  return row;
}

/* Takes the first unread row. Returns None if it is not decoded or another thread took it. */
static PyObject *rows_take(nervix_rows *rows, PyObject *decoded) {
  uint64_t position = (*core.position)(rows->subscription);
  PyObject *row = rows_remove(decoded, position);
  if (row == NULL || row == Py_None) return row;
  PyObject *to_model = PyTuple_GetItem(decoded, 2);
  if (to_model != Py_None) {
    PyObject *model = to_model == NULL ? NULL : PyObject_CallFunctionObjArgs(to_model, row, NULL);
    Py_DECREF(row);
    row = model;
    /* An interrupted row stays unread. A row that the model refuses must not block the others. */
    if (row == NULL && !PyErr_ExceptionMatches(PyExc_Exception)) return NULL;
  }
  if ((*core.advance)(rows->subscription, position, 1) || row == NULL) return row;
  Py_DECREF(row);
  return Py_BuildValue("");
}

static PyObject *rows_next(PyObject *self) {
  nervix_rows *rows = (nervix_rows *)self;
  PyObject *decoded = PySequence_GetItem(rows->latest, 0);
  while (decoded != NULL) {
    PyObject *row = rows_take(rows, decoded);
    Py_DECREF(decoded);
    if (row != Py_None) return row;
    Py_DECREF(row);
    decoded = PyObject_CallNoArgs(rows->decode);
    if (decoded == Py_None) Py_CLEAR(decoded);
    if (decoded != NULL && PySequence_SetItem(rows->latest, 0, decoded) < 0) Py_CLEAR(decoded);
  }
  return NULL;
}

static PyType_Slot rows_slots[] = {
    {Py_tp_dealloc, (void *)rows_dealloc},
    {Py_tp_traverse, (void *)rows_traverse},
    {Py_tp_iter, (void *)PyObject_SelfIter},
    {Py_tp_iternext, (void *)rows_next},
    {0, NULL},
};

static PyType_Spec rows_spec = {
    "nervix_ffi._capi.RowIterator", sizeof(nervix_rows), 0,
    Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC | Py_TPFLAGS_DISALLOW_INSTANTIATION, rows_slots};

static PyObject *rows_new(PyObject *module, PyObject *arguments) {
  (void)module;
  unsigned long long address;
  PyObject *pointer, *decode;
  if (!PyArg_ParseTuple(arguments, "KOO", &address, &pointer, &decode)) return NULL;
  nervix_rows *rows = (nervix_rows *)PyType_GenericAlloc((PyTypeObject *)rows_type, 0);
  if (rows == NULL) return NULL;
  rows->subscription = (const nxx_subscription *)(uintptr_t)address;
  rows->pointer = Py_NewRef(pointer);
  rows->decode = Py_NewRef(decode);
  if ((rows->latest = Py_BuildValue("[O]", Py_None)) == NULL) Py_CLEAR(rows);
  return (PyObject *)rows;
}
