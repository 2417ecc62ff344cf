"""Real daemons on shaped lines: the time in steps and the quality, beside 0.6.0 and Flower."""
