"""Run the learner: its process, its supervisor, one run of a job, the first model of a new peer."""
