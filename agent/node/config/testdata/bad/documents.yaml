node:
  name: x
---
node:
  name: y
