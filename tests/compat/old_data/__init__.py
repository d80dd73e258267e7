"""Data that released versions wrote, the programs that generated it, and the tools to open it."""
