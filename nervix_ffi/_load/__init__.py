"""The feature behind ``Producer.load``: reading files, tables and rows in batches."""
