"""What an owner has entered on the page, and the words in which the page answers."""
