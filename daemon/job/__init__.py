"""What exists once for each job at a peer. Nothing here knows the node, its API or other jobs."""
