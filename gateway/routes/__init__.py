"""How a route is declared, served and described. Each declaration stands beside its handler."""
