"""Random runs against the continuous backup: a green backup restores its newest moment. See docs/internals/testing.md."""
