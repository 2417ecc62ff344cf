"""How near ordinary training scripts get to the model of the pooled records."""
