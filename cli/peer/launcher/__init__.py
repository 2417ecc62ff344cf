"""The parts of `gossipd run`, the launcher of a training script. `cli.peer.script` joins them."""
