"""The checks of a machine, its chain and its peers, which `cyxnode doctor`, `cyxnode up` and the studio run."""
