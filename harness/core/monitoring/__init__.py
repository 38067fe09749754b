"""Records the state, the resources and the metrics of the nodes in the background."""
