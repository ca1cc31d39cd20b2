"""A private chain that other machines can reach: secret keys, access tokens, and limits on what members get."""
