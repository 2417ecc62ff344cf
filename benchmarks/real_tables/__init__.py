"""The drafted job on real tables with several sites: `python -m benchmarks.real_tables`."""
