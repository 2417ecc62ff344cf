"""The arithmetic of the sliced exchange (`learner.slices`), which keeps one joint model.

Start reading at `sync`, and then at `member`.
"""
