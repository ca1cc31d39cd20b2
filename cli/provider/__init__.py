"""`cyxnode up` and `cyxnode down`, which set up, start and stop a provider."""
