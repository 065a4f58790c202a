"""Accidents under a real kube-apiserver and controller manager, undone by the commands that `ctl history` prints."""
