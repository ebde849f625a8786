"""Starts and controls real server processes. Shared by the tests and by the scripts in server/bench, so it does not import pytest."""
