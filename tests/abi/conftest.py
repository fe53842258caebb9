# These tests need the fake library, so test_subprocess.py runs them in another process.
collect_ignore = ["fake"]
