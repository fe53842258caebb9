"""The C boundary: loading libraries, marshalling, handles and deadlines."""
