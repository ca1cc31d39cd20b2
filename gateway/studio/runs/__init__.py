"""The routes of the Runs screen, which shows a key's runs and its other training jobs alike."""
