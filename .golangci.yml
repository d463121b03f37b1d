# golangci-lint v2. The import rules are in agent/arrows_test.go.
version: "2"

linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable:
    - bodyclose
    - errorlint
    - gosec
    - revive
    - unparam
  settings:
    errcheck:
      exclude-functions: # if these fail, the next read or write reports it
        - (net.Conn).SetDeadline
        - (net.Conn).SetReadDeadline
        - (net.Conn).SetWriteDeadline
    errorlint:
      errorf: true
      errorf-multi: true
      asserts: true
      comparison: true
    gosec:
      includes: # not G404: math/rand is for placement and for jitter
        - G101 # secrets in the source
        - G102 # listening on all interfaces by accident
        - G106 # SSH without host keys
        - G108 # pprof on the default mux
        - G112 # servers without a header timeout
        - G114 # servers without timeouts
        - G301 # modes of directories
        - G302 # modes of files
        - G306 # modes of written files
        - G401 # weak hashes
        - G402 # TLS settings
        - G501 # weak hashes, imported
        - G505
      config:
        G301: "0750"
        G302: "0660" # the operators' socket
        G306: "0644" # golden files
    staticcheck:
      checks: ["all", "-QF*", "-ST1000", "-ST1003", "-ST1013", "-ST1016", "-ST1020", "-ST1021", "-ST1022"] # faults, not taste
    revive:
      rules:
        - name: exported
          arguments:
            - disableStutteringCheck # names such as pass.Pass are intended
        - name: package-comments
        - name: receiver-naming
        - name: error-naming
        - name: error-strings
        - name: context-as-argument
        - name: unexported-return
  exclusions:
    generated: strict
    presets: [std-error-handling] # Close, Flush, printing
    rules:
      - path: _test\.go
        linters: [bodyclose, errcheck, errorlint, gosec, revive, unparam]
      - path: agent/door/|agent/wire/|agent/engine/client\.go
        linters: [bodyclose] # responses are passed on, and their reader closes them
      - path: agent/base/locale/german
        linters: [gosec]
        text: G101 # these texts mention passwords
      - path: agent/node/pki/joinclient\.go
        linters: [gosec]
        text: G402 # a join verifies the chain against the token's CA, and the license check has its own proof
      - path: agent/node/pki/dir\.go
        linters: [gosec]
        text: G302 # it is a directory
      - path: agent/node/config/merge\.go
        linters: [revive]
        text: comment on exported const Off
      - path: scripts/
        linters: [bodyclose, errcheck, gosec, revive]

formatters:
  enable:
    - gofmt
