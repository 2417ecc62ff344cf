"""The quality of the default algorithm, beside FedAvg, release 0.7.0 and pooled training."""
