"""Keeps peers that are not on the member list out of a transport."""
