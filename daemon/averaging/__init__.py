"""Implements `average`: the weighted mean of the tensors of the members that call with the same
key. A program uses it like an all-reduce, without a job.

It is the group sum of secure aggregation (`daemon.job.sums`) without a job or a model. Start
reading at `Call.run`. docs/average.md has what callers may rely on.
"""
