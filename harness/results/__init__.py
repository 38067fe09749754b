"""What becomes of a `Result`: the run folder, the explanation in the terminal, JSON, and the HTML report in `report/`."""
