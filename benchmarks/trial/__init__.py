"""A script in the laboratory: what that costs, and a yardstick from outside."""
