"""The control API's methods for the steps of the page, from an invitation to the answer."""
