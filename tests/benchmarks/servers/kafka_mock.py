"""The mock broker of librdkafka, which confirms messages and keeps them in memory."""

import sys

import confluent_kafka

if __name__ == "__main__":
    host = confluent_kafka.Producer({"test.mock.num.brokers": 1, "log_level": 0})
    [broker] = host.list_topics(timeout=10).brokers.values()
    print(broker.port, flush=True)
    sys.stdin.read()
