"""Finds the model that a request names, and passes the request to the serving extension's router."""
