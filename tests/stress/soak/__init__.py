"""Soak test: three nodes, eight worker threads and one fault per second.

Run ``python -m tests.stress.soak --duration 3600 --seed 7``. The seed fixes the faults and each
worker's choices, but not thread scheduling, so replays are approximate.
"""
