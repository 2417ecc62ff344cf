"""Plugins of pytest that decide which cases run when. CONTRIBUTING.md describes the tiers."""
