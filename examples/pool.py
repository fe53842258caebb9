"""Send rows from a pool of processes, with one writer in each."""

from concurrent.futures import ProcessPoolExecutor

import nervix_ffi

writer: nervix_ffi.Writer


def open_writer() -> None:
    global writer
    session = nervix_ffi.connect(domain="shop")
    writer = session.open_producer("till").writer()


def sell(cents: int) -> None:
    writer.write({"item": "lamp", "cents": cents})


def main() -> None:
    # The end of the block lets each worker exit, which flushes its writer.
    with ProcessPoolExecutor(2, initializer=open_writer) as pool:
        list(pool.map(sell, range(1000), chunksize=100))


if __name__ == "__main__":
    main()
