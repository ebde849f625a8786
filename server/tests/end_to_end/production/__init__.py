"""The parts of test_production.py: the deployment, its data, the application, the procedures and the checks."""
