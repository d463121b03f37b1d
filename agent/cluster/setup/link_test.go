package setup

import (
	"crypto/sha256"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
)

func TestFirstLink(t *testing.T) {
	cfg, now := config.Config{DataDir: t.TempDir(), API: config.API{Listen: "127.0.0.1:14748"}}, time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	link, err := generateLink(cfg, now)
	if err != nil {
		t.Fatal(err)
	}
	code, ok := strings.CutPrefix(link, "http://127.0.0.1:14748/console/link/")
	if !ok || len(code) != 32 {
		t.Errorf("the link is %s", link)
	}
	if got, err := TakeLink(cfg.DataDir); err != nil || got.Hash != sha256.Sum256([]byte(code)) || !got.Until.Equal(now.Add(time.Hour)) {
		t.Errorf("%+v, %v", got, err)
	}
	if got, err := TakeLink(cfg.DataDir); err != nil || got != (Link{}) {
		t.Errorf("again: %+v, %v", got, err)
	}
	if err := os.WriteFile(filepath.Join(cfg.DataDir, datadir.ConsoleLink), []byte("nonsense"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := TakeLink(cfg.DataDir); err == nil || got != (Link{}) {
		t.Errorf("damaged: %+v", got)
	}
	for _, listen := range []string{"", "127.0.0.1:0"} {
		cfg.API.Listen = listen
		if link, err := generateLink(cfg, now); link != "" || err != nil {
			t.Errorf("%q: %s, %v", listen, link, err)
		}
	}
}
