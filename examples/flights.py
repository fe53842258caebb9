"""Stream New York departures through a graph, and count delays by airline.

    python examples/flights.py        one week of January 2013, from data/
    python examples/flights.py FILE   another file with the same columns

Requires pyarrow. Starts its own loopback node.
"""

import sys
from collections import defaultdict
from pathlib import Path
from statistics import mean

import nervix_ffi
from nervix_ffi.testing import LoopbackNode, default_protocol

HERE = Path(__file__).resolve().parent
SAMPLE = HERE / "data" / "flights_sample.csv.gz"

#: The older protocol version has its own syntax for some statements.
OLDER = default_protocol() == "nxsm"
GRAPH = HERE / ("flights.nspl" if OLDER else "flights.plexus")

#: The minimum delay of a late departure, in minutes.
LATE = 15

#: How the file's columns match the fields of the graph.
COLUMNS: nervix_ffi.ReadOptions = {
    "rename": {
        "tailnum": "tail",
        "dest": "destination",
        "time_hour": "scheduled",
    },
    "null_values": ["NA"],
    "ignore_extra": True,
}


def count_delays(file: Path) -> dict[str, list[int]]:
    """Load the file, and return the delays of each carrier's late flights."""
    with LoopbackNode(load=GRAPH) as node, node.connect() as session:
        late = session.subscribe(
            "departures", where="dep_delay >= $1 AS I32", params=[LATE]
        )
        with session.open_producer("flights_in") as producer:
            print(producer.load(file, **COLUMNS))
        delays = defaultdict(list)
        for flight in late.rows(idle_timeout=2):
            delays[flight["carrier"]].append(flight["dep_delay"])
        return delays


if __name__ == "__main__":
    delays = count_delays(Path(sys.argv[1]) if sys.argv[1:] else SAMPLE)
    print("carrier  late departures  mean delay  longest delay")
    for name in sorted(delays, key=lambda name: -len(delays[name])):
        print(
            f"{name:<7}  {len(delays[name]):>15,}  "
            f"{mean(delays[name]):>6.1f} min  {max(delays[name]):>9} min"
        )
