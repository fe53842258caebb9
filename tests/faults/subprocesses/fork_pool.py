"""Connect from the workers of a forked pool."""

import multiprocessing
import sys
import warnings

import nervix_ffi


def work(uri):
    with nervix_ffi.connect(uri, domain="lab", timeout=30) as session:
        return session.execute("SHOW CREATE RELAY readings;", timeout=30).completed


if __name__ == "__main__":
    warnings.filterwarnings("ignore", category=DeprecationWarning)
    context = multiprocessing.get_context("fork")
    session = nervix_ffi.connect(sys.argv[1], domain="lab", timeout=30)
    with context.Pool(4) as pool:
        print(pool.map(work, [sys.argv[1]] * 8), flush=True)
    print(session.execute("SHOW CLUSTER STATUS;", timeout=30).completed, flush=True)
