"""Exit with open handles in reference cycles."""

import sys

import nervix_ffi


class Holder:
    pass


holders = []
for _ in range(5):
    holder = Holder()
    holder.session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
    holder.execution = holder.session.prepare("SHOW CLUSTER STATUS;")
    holder.subscription = holder.session.subscribe("readings")
    holder.me = holder
    holders.append(holder)
sys.modules["kept"] = holders
