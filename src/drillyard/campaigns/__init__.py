"""Campaigns: run many drill trials for one or more operators in parallel, store the results and compare them.

Each trial runs in its own subprocess, locally or on a Dask worker. An interrupted campaign can be resumed.
"""
