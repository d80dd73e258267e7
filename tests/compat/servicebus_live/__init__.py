"""Runs the live tests of Microsoft's client of Service Bus for Python."""
