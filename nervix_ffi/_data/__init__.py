"""Schemas, values, batches and their conversions."""
