"""Why a cluster is not healthy. `catalogue` lists every cause, and `search` names one."""
