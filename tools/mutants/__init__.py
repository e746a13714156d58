"""Mutation testing for the grader: vary each drill's solution, and check that the grade follows."""
