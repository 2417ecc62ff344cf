"""Implements `average`: the weighted mean of the tensors of the members that call with the same
key. A program uses it like an all-reduce, without a job.

It uses the same group sum as secure aggregation (`daemon.job.sums`), but without a job or a model.
Start reading at `Call.run`. docs/programming/average.md says what callers may rely on.
"""
