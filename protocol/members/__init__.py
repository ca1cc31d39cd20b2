"""The member list of a private network, and what one process knows of it."""
