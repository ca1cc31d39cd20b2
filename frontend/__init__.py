"""From a model and its data to a job request. Runs only at the buyer, and needs no network of nodes."""
