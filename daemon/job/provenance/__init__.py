"""A run's provenance (`statements`), and its copy in exported models (`sealing`). Without Trio.

- A run can *continue* the model of an earlier run. It then *inherits* the sites' parts in that run.
- A *gap* is a reason why a provenance may not name all contributors (`statements.GAPS`).
"""
