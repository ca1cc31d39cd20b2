"""Forwards the names that `cyxnode.status` had until 0.5.0, for scripts that use them."""
