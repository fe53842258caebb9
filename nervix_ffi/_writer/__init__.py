"""The feature behind ``Producer.writer``: single rows, which the core collects into batches."""
