apiVersion: v2
name: db
description: A database with its operator, for the test of an undo after `helm uninstall`.
version: 1.0.0
