"""Runs a script as a simulated peer of the laboratory. The other side is `learner.lab.scripts`.

Each simulated owner has a process of its own (`owner_process`), which connects in `attachment`. In
the *pooled baseline*, the owners' gradients are averaged in each step (`pooled_gradients`), so they
train as if all data were in one place.
"""
