"""An Arrow Flight server that keeps the batches of a put until they are fetched."""

import sys

import pyarrow as pa
from pyarrow import flight


class StoreServer(flight.FlightServerBase):
    def do_put(self, _context, _descriptor, reader, _writer):
        self.kept = reader.schema, [chunk.data for chunk in reader]

    def do_get(self, _context, _ticket):
        return flight.RecordBatchStream(pa.RecordBatchReader.from_batches(*self.kept))


if __name__ == "__main__":
    with StoreServer("grpc://127.0.0.1:0") as server:
        print(server.port, flush=True)
        sys.stdin.read()
