"""What `gossipd run` and `gossipd local` need around a training script: signals, the terminal, and
an end that leaves no process."""
