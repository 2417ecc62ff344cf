"""When a peer evaluates its model, and what the results say: better, worse, converged."""
