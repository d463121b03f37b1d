package setup

import (
	"crypto/sha256"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
)

func TestFirstConsoleLinkCanBeTakenOnce(t *testing.T) {
	cfg := config.Config{DataDir: t.TempDir(), API: config.API{Listen: "127.0.0.1:14748"}}
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	link, err := generateLink(cfg, now)
	testkit.OK(t, err)
	code, ok := strings.CutPrefix(link, "http://127.0.0.1:14748/console/link/")
	if !ok || len(code) != 32 {
		t.Errorf("generateLink = %s, want the console's link with a code of 32 characters", link)
	}
	if got, err := TakeLink(cfg.DataDir); err != nil || got.Hash != sha256.Sum256([]byte(code)) || !got.Until.Equal(now.Add(time.Hour)) {
		t.Errorf("TakeLink = %+v, %v, want the code's hash, valid for an hour", got, err)
	}
	if got, err := TakeLink(cfg.DataDir); err != nil || got != (Link{}) {
		t.Errorf("second TakeLink = %+v, %v, want the zero Link", got, err)
	}
	testkit.OK(t, os.WriteFile(filepath.Join(cfg.DataDir, datadir.ConsoleLink), []byte("nonsense"), 0o600))
	if got, err := TakeLink(cfg.DataDir); err == nil || got != (Link{}) {
		t.Errorf("TakeLink of a damaged file = %+v, %v, want the zero Link and an error", got, err)
	}
	for _, listen := range []string{"", "127.0.0.1:0"} {
		cfg.API.Listen = listen
		if link, err := generateLink(cfg, now); link != "" || err != nil {
			t.Errorf("generateLink with the API at %q = %s, %v, want no link", listen, link, err)
		}
	}
}

func TestSurvivingNodesLogsAreComparedByTermThenIndex(t *testing.T) {
	own := Recovery{Revision: 100, LastIndex: 50, LastTerm: 3}
	for _, tc := range []struct {
		name  string
		other OtherServer
		want  bool
	}{
		{"the same", OtherServer{Revision: 100, LastIndex: 50, LastTerm: 3}, false},
		{"longer, not applied yet", OtherServer{Revision: 100, LastIndex: 51, LastTerm: 3}, true},
		{"shorter", OtherServer{Revision: 99, LastIndex: 49, LastTerm: 3}, false},
		{"longer, of an older term", OtherServer{Revision: 90, LastIndex: 70, LastTerm: 2}, false},
		{"shorter, of a later term", OtherServer{Revision: 90, LastIndex: 40, LastTerm: 4}, true},
		{"an agent that does not say where its log ends", OtherServer{Revision: 101}, true},
		{"it does not answer", OtherServer{}, false},
	} {
		if got := tc.other.newerThan(own); got != tc.want {
			t.Errorf("%s: newerThan = %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestDamagedStoresCauseAPermanentError(t *testing.T) {
	dir := t.TempDir()
	stores, err := OpenStores(dir, zerolog.Nop())
	testkit.OK(t, err)
	testkit.OK(t, errors.Join(stores.SetBoot(disk.Boot{Number: 1, Nonce: []byte("n")}), stores.Close()))
	path := filepath.Join(dir, datadir.Raft, "stable.db")
	testkit.OK(t, os.WriteFile(path, []byte("nonsense"), 0o600))
	_, err = OpenStores(dir, zerolog.Nop())
	if !errors.Is(err, ErrDamaged) || !errors.Is(err, config.ErrPermanent) || !strings.Contains(err.Error(), path) {
		t.Fatalf("OpenStores = %v, want a permanent error that names %s", err, path)
	}
	stores, err = OpenStores(t.TempDir(), zerolog.Nop())
	testkit.OK(t, err)
	testkit.OK(t, stores.Close())
}
