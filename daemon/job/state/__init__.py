"""The state that all tasks of one training job share at this peer: its own progress, and what its
neighbours have reported.
"""
