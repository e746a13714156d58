"""Everything that differs between kinds of trial. Each part is implemented by a ruleset's module of the same name.

- sources.py: where its drills come from, which is a file format or a generator
- trials.py: the task, the tools, the phases and the ending
- tapes.py: how its tapes are read
- grading.py: which changes its incidents call for, and how the work is credited
- reports.py: its sections of the reports

The parts are separate modules so that grading and reports, which are pure, import nothing that runs a trial.
"""
