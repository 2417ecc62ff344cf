"""Implements `average`, an all-reduce for programs at several members, without a job.

It uses the same agreement and sum as secure aggregation (`daemon.job.exchange.sums`). Start reading
at `Call.run`. docs/programming/average.md says what callers may rely on.

A *call* asks for the weighted mean of some tensors with all members that call with the same *key*.
The key is a name that the callers choose. It can be used again, and its means are numbered from 1.
A call *admits* the members that may be in its mean, and is *masked* if it uses secure aggregation.
The members of a key's last mean are its *kept group*. A *kept mean* stays at a member, so that
others can fetch it later. A member's *offer* is a note that asks to sum with the kept group again.
The *users* are the members that have called `average` lately.
"""
