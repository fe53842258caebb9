"""Run a scripted client with a fault at each frame, and check its invariants."""
