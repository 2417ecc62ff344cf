"""Train a job: the learner's supervisor, one run from its first model to its end, catching up."""
