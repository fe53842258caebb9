"""Print where the package and its library were loaded from."""

import nervix_ffi

print(nervix_ffi.__file__, nervix_ffi.library().path)
