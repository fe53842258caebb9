/* The module nervix_ffi._capi: what needs the interpreter's C API, which neither cffi nor the core
 * offers. _capi.pyi documents it. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <float.h>
#include <math.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <structmember.h>

#include "glue.h"
#include "nervix_client_ext.h"

/* The cffi module's pointers to the functions that are called without releasing the GIL. */
static struct {
  bool (**append)(const nxx_writer *, uint64_t, const uint8_t *, size_t);
  uint64_t (**position)(const nxx_subscription *);
  bool (**advance)(const nxx_subscription *, uint64_t, uint64_t);
  nx_error *(**convert)(const nxx_converter *, size_t, const uint8_t *, size_t, uint8_t *, size_t,
                        size_t *);
  void (**free_error)(nx_error *);
} core;

/* Objects that live as long as the process. */
static struct {
  PyObject *integer, *half_bits, *extra, *out_suffix, *no_tags;
} names;
static PyObject *ffi_new, *ffi_gc, *memory_type, *rows_type;

#include "cells.c"
#include "owner.c"
#include "packer.c"
#include "row_iterator.c"

static PyObject *capi_bind(PyObject *module, PyObject *arguments) {
  (void)module;
  PyObject *new_function, *gc_function;
  unsigned long long append, position, advance, convert, free_error;
  if (!PyArg_ParseTuple(arguments, "OOKKKKK", &new_function, &gc_function, &append, &position,
                        &advance, &convert, &free_error))
    return NULL;
  ffi_new = Py_NewRef(new_function);
  ffi_gc = Py_NewRef(gc_function);
  core.append = (void *)(uintptr_t)append;
  core.position = (void *)(uintptr_t)position;
  core.advance = (void *)(uintptr_t)advance;
  core.convert = (void *)(uintptr_t)convert;
  core.free_error = (void *)(uintptr_t)free_error;
  return Py_NewRef(Py_None);
}

static PyMethodDef capi_functions[] = {
    {"bind", capi_bind, METH_VARARGS, NULL},
    {"view", memory_view, METH_VARARGS, NULL},
    {"new_arrow_capsules", capsule_pair, METH_NOARGS, NULL},
    {"capsule_address", capsule_address, METH_VARARGS, NULL},
    {"new_row_iterator", rows_new, METH_VARARGS, NULL},
    {"new_packer", packer_new, METH_VARARGS, NULL},
    {"split_cells", cells_split, METH_VARARGS, NULL},
    {"read_datetimes", cells_datetimes, METH_VARARGS, NULL},
    {"mask_cells", cells_mask, METH_VARARGS, NULL},
    {"zip_cells", cells_zip, METH_VARARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyModuleDef capi_module = {
    PyModuleDef_HEAD_INIT, "nervix_ffi._capi", NULL, -1, capi_functions, NULL, NULL, NULL, NULL};

PyMODINIT_FUNC PyInit__capi(void) {
  PyObject *owner_type;
  int ready = (names.integer = PyUnicode_InternFromString("int")) &&
              (names.half_bits = PyLong_FromLong(64)) &&
              (names.extra = PyUnicode_InternFromString("__pydantic_extra__")) &&
              (names.out_suffix = PyUnicode_FromString(" **")) &&
              (names.no_tags = PyBytes_FromString("")) &&
              (memory_type = PyType_FromSpec(&memory_spec)) &&
              (rows_type = PyType_FromSpec(&rows_spec)) &&
              (owner_type = PyType_FromSpec(&owner_spec));
  if (!ready) return NULL;
  PyObject *module = PyModule_Create(&capi_module);
  if (module != NULL && PyModule_AddObjectRef(module, "Owner", owner_type) < 0) Py_CLEAR(module);
  Py_DECREF(owner_type);
#ifdef Py_GIL_DISABLED
  if (module != NULL && PyUnstable_Module_SetGIL(module, Py_MOD_GIL_NOT_USED) < 0) Py_CLEAR(module);
#endif
  return module;
}
