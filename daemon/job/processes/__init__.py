"""The processes that compute: the learner, and the owner's training script."""
