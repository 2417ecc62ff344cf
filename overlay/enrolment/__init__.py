"""Issues certificates to new members that have a ticket (an invitation), and renews them."""
