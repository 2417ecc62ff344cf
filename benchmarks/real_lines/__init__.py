"""Real daemons on shaped lines: the time in steps and the quality, beside 0.5.0 and Flower."""
