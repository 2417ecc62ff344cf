"""Exchanges models with other peers in each training round: it chooses the partners, transfers the
models, waits for them, and computes the weights for averaging. Start reading at `interface`.
"""
