"""Trains a job at this peer. It supervises the *learner* (the child process that runs PyTorch),
leads each *run* (one training) from its first model to its end, and catches up with other peers
after falling behind.
"""
