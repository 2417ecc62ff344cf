"""A script's personal tensors, which stay with their owner (`attach(personal=…)`).

`tensors` names and copies them, and `store` keeps them with the run, in the format of `files`.
"""
