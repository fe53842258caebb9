"""Preview and apply a file: `python examples/deploy.py change.plexus`."""

import sys

import nervix_ffi

with (
    nervix_ffi.connect(domain="shop") as session,
    session.plan(sys.argv[1]) as plan,
):
    print(plan)
    if input("Apply? [y/n] ") == "y":
        plan.apply()
        print("applied")
