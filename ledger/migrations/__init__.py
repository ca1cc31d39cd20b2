"""The migrations of journals and of local chains. Each runs when its store is opened."""
