"""Loss landscapes of stored models, and what each peer's model and data are like."""
