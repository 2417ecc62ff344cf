"""The connection between a script and its learner: its messages and its shared memory."""
