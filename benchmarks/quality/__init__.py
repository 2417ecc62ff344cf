"""The quality of the default algorithm, beside FedAvg, release 0.6.0 and pooled training."""
