"""Waiting and bookkeeping shared by the blocking and asyncio APIs."""
