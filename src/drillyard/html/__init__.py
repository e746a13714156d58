"""PURE: the kit from which all HTML pages are made."""
