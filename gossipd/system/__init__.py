"""All code that depends on the operating system.

Only this package and `learner/sandbox` know whether they run on Linux, macOS or Windows. Each
module has one purpose, and the same contract on all three systems. `tests/gossipd/system` tests
the contracts, on Linux and under Wine.

Rules kept here:
- modules branch on `sys.platform`, so that mypy checks the code of each system;
- on Linux they import only the standard library, since users' programs and `gossipctl` load them;
- what a system lacks raises an error that says so, or returns None; it is never skipped in silence.
"""
