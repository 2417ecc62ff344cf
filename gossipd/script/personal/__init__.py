"""A script's personal tensors, which stay with their owner (`attach(personal=…)`)."""
