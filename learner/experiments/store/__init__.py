"""What experiments leave on disk: figures, models, measures and landscapes."""
