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

// LinkLifetime is for how long the first link to the console is good.
const LinkLifetime = time.Hour

// Link signs a browser in once, as the cluster's founder.
type Link struct {
	Hash  [sha256.Size]byte // of its code
	Until time.Time
}

// drawLink makes the first link to the console, and leaves what opens it in the data directory: there is no agent yet that
// could make one. It is "" where browsers on this machine will find no console.
func drawLink(cfg config.Config, now time.Time) (string, error) {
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

// TakeLink takes the first link over from the data directory, where there is one.
func TakeLink(dataDir string) (Link, error) {
	path := filepath.Join(dataDir, datadir.ConsoleLink)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return Link{}, nil
	}
	if err = errors.Join(err, os.Remove(path)); err != nil {
		return Link{}, fmt.Errorf("take over the link to the console: %w", err)
	}
	var l Link
	hash, until, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	sum, err := hex.DecodeString(hash)
	if copy(l.Hash[:], sum) == len(l.Hash) && err == nil {
		l.Until, err = time.Parse(time.RFC3339, until)
	}
	if err != nil || l.Until.IsZero() {
		return Link{}, fmt.Errorf("take over the link to the console: %s was damaged", path)
	}
	return l, nil
}
