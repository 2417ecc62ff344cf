"""Simulates thousands of peers in one process, with a simulated clock and network.

Each peer runs the same decision code as the daemon (`overlay.machine`). Start at `network`.
`python -m overlay.simulator --help` lists the scenarios.

Terms:
- a *scenario* is a pattern of failures;
- a peer has a *number* in the simulator, and an id in the protocol;
- a *stopped* process has received SIGSTOP, and a *killed* one SIGKILL.
"""
