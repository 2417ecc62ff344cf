"""Regressions over all sites, equal to those of the pooled rows. Start reading at `fitting`."""
