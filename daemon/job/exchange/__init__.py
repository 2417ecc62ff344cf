"""The exchange of models in a round: partners, transfers, waiting, weights. See `interface`."""
