"""Runs several peers on this machine: for trials, the demo, `gossipd check-system` and tests.

Start reading at `commands`, and then at `run`. `daemons` starts the real daemons. Only `comparison`
needs none, because it uses the laboratory.
"""
