"""Export session counters to OpenTelemetry. Requires opentelemetry-sdk."""

import time

from opentelemetry import metrics
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import (
    ConsoleMetricExporter,
    PeriodicExportingMetricReader,
)

import nervix_ffi

reader = PeriodicExportingMetricReader(ConsoleMetricExporter(), 1000)
metrics.set_meter_provider(MeterProvider([reader]))
meter = metrics.get_meter("shop")

with nervix_ffi.connect(domain="shop") as session:
    for name in session.stats():
        meter.create_observable_counter(
            f"nervix.{name}",
            [lambda _, name=name: [metrics.Observation(session.stats()[name])]],
        )
    session.execute("SHOW CREATE RELAY sales;")
    time.sleep(3)
