"""Members as pods of StatefulSets, in a namespace of their own."""
