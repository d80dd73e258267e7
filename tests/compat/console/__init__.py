"""Tests of the web console in Chromium, and the command that takes its screenshots."""
