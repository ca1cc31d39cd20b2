"""The pool of open inference contracts, and the router that assigns requests to them."""
