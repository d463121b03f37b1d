kind: flask
