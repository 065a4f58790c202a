"""Measures each learned part of the adviser against a trivial rival, on real member processes.

Every trial has a new cluster of three in namespaces of its own. A seed decides the faults, and all rivals meet the same seeds.
Develop with seeds below 100, and quote the default ones.

It needs root, a C compiler, iproute2, and Debian's vde-switch and vde-wirefilter.
"""
