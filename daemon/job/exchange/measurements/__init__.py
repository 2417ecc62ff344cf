"""What the exchanges of a plan measure: the lines' rates, the own times, and who disturbs them."""
