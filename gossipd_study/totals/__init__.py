"""Exact totals over the sites of a study, and the answer that is computed from them."""
