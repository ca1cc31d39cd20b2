"""Gateways, studios and the browser that drives them."""
