cluster: {bind: ":9000"}
door: {listen: "127.0.0.1:9000"}
api: {listen: "127.0.0.1:9000", tls_cert: /c.pem}
engines: demo=builtin
