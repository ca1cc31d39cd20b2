"""What only the buyer of a script job needs: its request, and its log and files."""
