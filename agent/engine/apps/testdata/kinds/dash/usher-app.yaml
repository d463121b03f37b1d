kind: dash
