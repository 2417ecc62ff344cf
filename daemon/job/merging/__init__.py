"""The merge at the end of a job, after which all peers have one model."""
