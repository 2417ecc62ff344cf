"""The study's commands of gossipd and gossipctl. `cli.subjects` lists them."""
