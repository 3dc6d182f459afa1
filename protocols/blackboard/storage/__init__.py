"""The rows in which a peer stores its blackboard.

Read the files in this order:

1. `tables` lists the tables, and says how their rows are named.
2. `rows` is an ordered map that lays unwritten changes over the rows on disk.
3. `cells` names and reads the rows that hold live ops.
"""
