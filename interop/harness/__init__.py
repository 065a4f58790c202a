"""The parts that all jobs share: building programs, starting and awaiting members, and running side by side."""
