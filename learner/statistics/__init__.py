"""What a study computes from totals over its sites: statistics, and the model's evaluation."""
