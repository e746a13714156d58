"""The applications and scheduled jobs that run beside the main load when a store is to be overloaded."""
