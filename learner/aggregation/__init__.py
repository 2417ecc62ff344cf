"""Robust aggregation of n vectors, of which up to f may be Byzantine (arbitrary).

`rules` has the mixing rules that a job can name. ByzFL's aggregators are in `coordinatewise`,
`selecting`, `iterating` and `preaggregators`; `byzfl` builds them from ByzFL's dictionaries, and
`job.liars.aggregators` lists their names and parameters without importing torch.

Rules kept here:
- vectors are finite: `guard` has removed those with NaN or infinity;
- distances are accumulated in float64, where the square of 1e30 does not overflow.
"""
