{
  "changes": [
    "1-ca310f397ac42b36"
  ],
  "format": 1,
  "past": {
    "last-prefixes": {},
    "reused-names": {},
    "superseded": 0
  },
  "record": {
    "authorities": {
      "1": "e5d2edfdb7ee0cac1cc07b295181a057"
    },
    "change": "1-ca310f397ac42b36",
    "deployment": {
      "backup-key": 1,
      "certificates": 1,
      "hosts": [
        "a=127.0.0.1:27390"
      ],
      "mode": "raft",
      "retired-hosts": [],
      "shared-hosts": []
    },
    "repository": "/tmp/tmp.Cjw8mutvdr/saved",
    "retired-authorities": [],
    "retired-users": [],
    "serial": 1,
    "token": "quorate-0eda86bf3e9bc53c",
    "users": {
      "app": "/app/"
    }
  }
}
