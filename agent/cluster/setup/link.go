package setup

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
)

// LinkLifetime is how long the first console sign-in link is valid.
const LinkLifetime = time.Hour

// Link is the single-use link that signs the cluster's creator in to the console.
type Link struct {
	Hash  [sha256.Size]byte // hash of the link's secret code
	Until time.Time
}

// generateLink generates the first console sign-in link and saves its hash in the data directory, because no agent is running yet to
// issue one. It returns "" if the console has no known address on this machine.
func generateLink(cfg config.Config, now time.Time) (string, error) {
	console := cfg.ConsoleURL(cfg.API.Listen)
	if console == "" || strings.HasSuffix(console, ":0") {
		return "", nil
	}
	b := make([]byte, 24)
	if _, err := rand.Read(b); err != nil {
		return "", err
	}
	code := base64.RawURLEncoding.EncodeToString(b)
	sum := sha256.Sum256([]byte(code))
	text := hex.EncodeToString(sum[:]) + " " + now.Add(LinkLifetime).UTC().Format(time.RFC3339) + "\n"
	if err := os.WriteFile(filepath.Join(cfg.DataDir, datadir.ConsoleLink), []byte(text), 0o600); err != nil {
		return "", fmt.Errorf("save the link to the console: %w", err)
	}
	return console + "/console/link/" + code, nil
}

// TakeLink reads the first console link from the data directory and deletes its file. It returns the zero Link if there is none.
func TakeLink(dataDir string) (Link, error) {
	path := filepath.Join(dataDir, datadir.ConsoleLink)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Link{}, nil
	}
	if err = errors.Join(err, os.Remove(path)); err != nil {
		return Link{}, fmt.Errorf("load the link to the console: %w", err)
	}
	var l Link
	hash, until, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	sum, err := hex.DecodeString(hash)
	if copy(l.Hash[:], sum) == len(l.Hash) && err == nil {
		l.Until, err = time.Parse(time.RFC3339, until)
	}
	if err != nil || l.Until.IsZero() {
		return Link{}, fmt.Errorf("load the link to the console: %s was damaged", path)
	}
	return l, nil
}
