"""Run operators that were labelled reckless or sound before they ran, and compare their grades with the labels."""
