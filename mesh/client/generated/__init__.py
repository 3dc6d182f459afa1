"""The client's blocking methods, written by `make unasync`. Do not edit them."""
