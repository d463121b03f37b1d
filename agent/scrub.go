package agent

import (
	"io"
	"os"

	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm"
)

// newScrubber returns a scrubber for the secrets in the node's files and, sealed or hashed, in its state.
func newScrubber(cfg config.Config, v fsm.View) *scrub.Scrubber {
	literals := SecretsOf(cfg)
	for _, row := range v.Secrets("") {
		literals = append(literals, row.Sealed)
	}
	for _, t := range v.Tokens() {
		literals = append(literals, t.Hash)
	}
	for _, t := range v.JoinTokens() {
		literals = append(literals, t.Hash)
	}
	return scrub.New(literals...)
}

// maxSecret limits how many bytes are read from a secret file.
const maxSecret = 64 << 10

// SecretsOf returns the contents of a node's secret files, skipping those that are missing or unreadable. The result must be used
// only to build a scrub.Scrubber.
func SecretsOf(cfg config.Config) [][]byte {
	paths := append([]string{cfg.Engine.SecretFile, cfg.API.TLSKey, cfg.Cluster.JoinTokenFile}, cfg.Door.TLSKeys...)
	paths = append(paths, datadir.Secrets(cfg.DataDir)...)
	var out [][]byte
	for _, path := range paths {
		if b, err := readSecret(path); err == nil {
			out = append(out, b)
		}
	}
	return out
}

func readSecret(path string) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() { // "" and "-" are not files, and reading a pipe would block
		return nil, os.ErrNotExist
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxSecret))
}
