"""Use every kind of handle and view while Python is collecting it."""

import gc
import sys

from tests.faults.handles import Finalizer, LateFinalizer, make_all, suspend

# The collector finalizes in the order of creation, so the objects come before their users.
gc.disable()
Finalizer(make_all(sys.argv[1], "cycle"), "cycle")
gc.collect()
suspend(make_all(sys.argv[1], "generator"), "generator")
gc.collect()
sys.late = LateFinalizer(make_all(sys.argv[1], "late"))
last = Finalizer(make_all(sys.argv[1], "exit"), "exit")
