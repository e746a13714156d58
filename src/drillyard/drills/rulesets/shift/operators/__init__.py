"""The built-in operators for shifts. They use only the tools that an agent has, at the same pace."""
