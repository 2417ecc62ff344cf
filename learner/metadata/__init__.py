"""What checkpoints and evaluations say of a model, without its tensors. Free of torch."""
