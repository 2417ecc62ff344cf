"""The signed record of who made a run's model, and its copy in exported files. No Trio."""
