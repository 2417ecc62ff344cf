"""Programs for trained models: compare them, answer for new records, export stored runs."""
