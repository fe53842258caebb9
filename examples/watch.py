"""Print sales over ten dollars as they happen."""

import nervix_ffi

with (
    nervix_ffi.connect(domain="shop") as session,
    session.subscribe("sales", where="cents > $1", params=[1000]) as sales,
):
    for row in sales.rows():
        print(f"{row['item']}: ${row['cents'] / 100:.2f}", flush=True)
