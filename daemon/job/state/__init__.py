"""What all parts of a job share: this peer's progress, and what its neighbours have reported."""
