/* The types behind owner.py, which explains them. They are written in C because a deallocator
 * cannot be interrupted, and because only C can hide an object from the cycle collector. */

static void owner_free_instance(PyObject *self) {
  PyTypeObject *type = Py_TYPE(self);
  PyObject_Free(self);
  Py_DECREF((PyObject *)type);
}

typedef struct {
  PyObject_HEAD
  PyObject *address;
  PyObject *release;
  long pid;
} nervix_owner;

static int owner_checks_process;

/* Returns a number that differs in a forked child, if that must not release what it inherits. */
static long owner_process(void) {
#ifndef _WIN32
  if (owner_checks_process) return (long)getpid();
#endif
  return 0;
}

static PyObject *owner_abandon_after_fork(PyObject *self, PyObject *unused) {
  (void)self, (void)unused;
  owner_checks_process = 1;
  return Py_BuildValue("");
}

static PyObject *owner_new(PyTypeObject *type, PyObject *arguments, PyObject *keywords) {
  PyObject *c_type, *release;
  (void)keywords;
  if (!PyArg_UnpackTuple(arguments, "Owner", 2, 2, &c_type, &release)) return NULL;
  PyObject *out_type = PyUnicode_Concat(c_type, names.out_suffix);
  if (out_type == NULL) return NULL;
  PyObject *address = PyObject_CallFunctionObjArgs(ffi_new, out_type, NULL);
  Py_DECREF(out_type);
  if (address == NULL) return NULL;
  nervix_owner *owner = (nervix_owner *)PyType_GenericAlloc(type, 0);
  if (owner == NULL) {
    Py_DECREF(address);
    return NULL;
  }
  owner->address = address;
  owner->release = Py_NewRef(release);
  owner->pid = owner_process();
  return (PyObject *)owner;
}

/* Returns address[0], which keeps nothing alive. */
static PyObject *owner_raw_pointer(PyObject *self) {
  PyObject *zero = PyLong_FromLong(0);
  PyObject *raw = zero == NULL ? NULL : PyObject_GetItem(((nervix_owner *)self)->address, zero);
  Py_XDECREF(zero);
  return raw;
}

/* B-2: the only place that releases a native object. */
static void owner_dealloc(PyObject *self) {
  nervix_owner *owner = (nervix_owner *)self;
  PyObject *kind, *error, *traceback;
  PyErr_Fetch(&kind, &error, &traceback);
  PyObject *raw = owner_raw_pointer(self);
  int is_inherited = owner->pid != 0 && owner->pid != owner_process();
  if (raw != NULL && !is_inherited && PyObject_IsTrue(raw) > 0)
    Py_XDECREF(PyObject_CallFunctionObjArgs(owner->release, raw, NULL));
  if (PyErr_Occurred()) PyErr_WriteUnraisable(owner->release);
  Py_XDECREF(raw);
  Py_DECREF(owner->address);
  Py_DECREF(owner->release);
  owner_free_instance(self);
  PyErr_Restore(kind, error, traceback);
}

static int owner_bool(PyObject *self) {
  PyObject *raw = owner_raw_pointer(self);
  int filled = raw == NULL ? -1 : PyObject_IsTrue(raw);
  Py_XDECREF(raw);
  return filled;
}

/* B-3: ffi.gc makes a pointer that holds a reference to its "destructor", which is the owner. */
static PyObject *owner_pointer(PyObject *self, void *closure) {
  (void)closure;
  PyObject *raw = owner_raw_pointer(self);
  if (raw == NULL) return NULL;
  PyObject *pointer = PyObject_CallFunctionObjArgs(ffi_gc, raw, self, NULL);
  Py_DECREF(raw);
  /* The collector would drop that reference while other finalizers can still use the pointer. */
  if (pointer != NULL && PyObject_GC_IsTracked(pointer)) PyObject_GC_UnTrack(pointer);
  return pointer;
}

/* cffi calls this when one of the owner's pointers is gone. */
static PyObject *owner_call(PyObject *self, PyObject *arguments, PyObject *keywords) {
  (void)self, (void)arguments, (void)keywords;
  return Py_BuildValue("");
}

static PyMemberDef owner_members[] = {
    {"address", T_OBJECT, offsetof(nervix_owner, address), READONLY, NULL},
    {NULL, 0, 0, 0, NULL},
};

static PyGetSetDef owner_getters[] = {
    {"pointer", owner_pointer, NULL, NULL, NULL},
    {NULL, NULL, NULL, NULL, NULL},
};

static PyMethodDef owner_methods[] = {
    {"abandon_after_fork", owner_abandon_after_fork, METH_NOARGS | METH_STATIC, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot owner_slots[] = {
    {Py_tp_new, (void *)owner_new},   {Py_tp_dealloc, (void *)owner_dealloc},
    {Py_tp_call, (void *)owner_call}, {Py_nb_bool, (void *)owner_bool},
    {Py_tp_members, owner_members},   {Py_tp_getset, owner_getters},
    {Py_tp_methods, owner_methods},   {0, NULL},
};

static PyType_Spec owner_spec = {"nervix_ffi._native.owner.Owner", sizeof(nervix_owner), 0,
                                 Py_TPFLAGS_DEFAULT, owner_slots};

/* Read-only memory inside a native object. */
typedef struct {
  PyObject_HEAD
  PyObject *pointer;
  void *data;
  Py_ssize_t length;
} nervix_memory;

/* Py_buffer and its constants. The stable ABI declares them from 3.11, but 3.10 has the same. */
typedef struct {
  void *buf;
  PyObject *obj;
  Py_ssize_t len, itemsize;
  int readonly, ndim;
  const char *format;
  Py_ssize_t *shape, *strides, *suboffsets;
  void *internal;
} nervix_buffer;

enum { NERVIX_GETBUFFER_SLOT = 1 };
enum { NERVIX_WRITABLE = 0x1, NERVIX_FORMAT = 0x4, NERVIX_SHAPE = 0x8, NERVIX_STRIDES = 0x10 };

static int memory_export(PyObject *self, nervix_buffer *view, int flags) {
  nervix_memory *memory = (nervix_memory *)self;
  if (flags & NERVIX_WRITABLE) {
    view->obj = NULL;
    PyErr_SetString(PyExc_BufferError, "this memory is read-only; copy it to change it");
    return -1;
  }
  view->buf = memory->data;
  view->obj = Py_NewRef(self);
  view->len = memory->length;
  view->itemsize = 1;
  view->readonly = 1;
  view->ndim = 1;
  view->format = flags & NERVIX_FORMAT ? "B" : NULL;
  view->shape = flags & NERVIX_SHAPE ? &view->len : NULL;
  view->strides = flags & NERVIX_STRIDES ? &view->itemsize : NULL;
  view->suboffsets = NULL;
  view->internal = NULL;
  return 0;
}

static void memory_dealloc(PyObject *self) {
  Py_XDECREF(((nervix_memory *)self)->pointer);
  owner_free_instance(self);
}

static PyType_Slot memory_slots[] = {
    {Py_tp_dealloc, (void *)memory_dealloc},
    {NERVIX_GETBUFFER_SLOT, (void *)memory_export},
    {0, NULL},
};

/* Users reach this type through memoryview.obj, so they must not be able to create one. */
static PyType_Spec memory_spec = {"nervix_ffi._native.owner.Memory", sizeof(nervix_memory), 0,
                                  Py_TPFLAGS_DEFAULT | Py_TPFLAGS_DISALLOW_INSTANTIATION,
                                  memory_slots};

static PyObject *memory_view(PyObject *module, PyObject *arguments) {
  (void)module;
  PyObject *pointer;
  unsigned long long address;
  Py_ssize_t length;
  if (!PyArg_ParseTuple(arguments, "KnO", &address, &length, &pointer)) return NULL;
  nervix_memory *memory = (nervix_memory *)PyType_GenericAlloc((PyTypeObject *)memory_type, 0);
  if (memory == NULL) return NULL;
  memory->pointer = Py_NewRef(pointer);
  memory->data = (void *)(uintptr_t)address;
  memory->length = length;
  PyObject *view = PyMemoryView_FromObject((PyObject *)memory);
  Py_DECREF((PyObject *)memory);
  return view;
}

/* A consumer sets the release callback to NULL, so only unconsumed data is released here. */
static void capsule_free_schema(PyObject *capsule) {
  struct ArrowSchema *schema = (struct ArrowSchema *)PyCapsule_GetPointer(capsule, "arrow_schema");
  if (schema->release != NULL) schema->release(schema);
  free(schema);
}

static void capsule_free_array(PyObject *capsule) {
  struct ArrowArray *array = (struct ArrowArray *)PyCapsule_GetPointer(capsule, "arrow_array");
  if (array->release != NULL) array->release(array);
  free(array);
}

static PyObject *capsule_new(size_t size, const char *name, PyCapsule_Destructor destructor) {
  void *empty = calloc(1, size);
  if (empty == NULL) return PyErr_NoMemory();
  PyObject *capsule = PyCapsule_New(empty, name, destructor);
  if (capsule == NULL) free(empty);
  return capsule;
}

static PyObject *capsule_pair(PyObject *self, PyObject *unused) {
  (void)self, (void)unused;
  PyObject *schema = capsule_new(sizeof(struct ArrowSchema), "arrow_schema", capsule_free_schema);
  if (schema == NULL) return NULL;
  PyObject *array = capsule_new(sizeof(struct ArrowArray), "arrow_array", capsule_free_array);
  return Py_BuildValue("NN", schema, array);
}

static PyObject *capsule_address(PyObject *module, PyObject *arguments) {
  (void)module;
  PyObject *capsule;
  const char *name;
  if (!PyArg_ParseTuple(arguments, "Oy", &capsule, &name)) return NULL;
  void *pointer = PyCapsule_GetPointer(capsule, name);
  return pointer == NULL ? NULL : PyLong_FromVoidPtr(pointer);
}
