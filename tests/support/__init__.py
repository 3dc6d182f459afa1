"""The rigs, agents and sample data that the tests of more than one folder use."""
