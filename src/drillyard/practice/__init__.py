"""Practice for people: choosing a drill, pacing it, hints and saved progress. `web.practice` runs the trials."""
