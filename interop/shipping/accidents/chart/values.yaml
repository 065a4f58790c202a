image: example.com/db:1
mode: slow
obsolete: false
webhook:
  port: 443
  authority: ""
