"""Makes the members' replicas converge, and collects the tombstones that all of them have.

Read the files in this order:

1. `anti_entropy` compares version vectors, and fetches the missing ops.
2. `garbage_collection` drops tombstones and expired ops once they are causally stable.
3. `repair` fixes differences that version vectors cannot show, using `reconciliation`.
4. `catch_up` makes one reader wait for a version vector, and `freshness` makes all readers wait
   while the whole replica is behind.
5. `shared_clock` gives the time by which ops are stamped and expire.
6. `retired_lists` fetches the retired chains in which a member's vector differs.
"""
