package local

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/group"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
)

func TestNodeWarnsForAsLongAsAnEnginesNameHasSeveralAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var rivals atomic.Value
		rivals.Store("")
		n := node.New("n1", fsm.New(fsm.Options{}).View(), time.Now, zerolog.Nop())
		s := NewSet(Options{
			Node:   n,
			Dial:   func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("no network") },
			Rivals: func(string) []string { return strings.Fields(rivals.Load().(string)) },
		})

		cfg, err := engine.ParseFlag("wiki=http://svc:3000")
		testkit.OK(t, err)
		e, err := s.open(t.Context(), config.Config{}, engineSpec{Config: cfg})
		testkit.OK(t, err)
		g := group.New(t.Context())
		e.Start(g, func(ctx context.Context, _ *engine.Engine) error { <-ctx.Done(); return nil })

		for _, found := range []string{"", "10.0.0.22 10.0.0.23", "10.0.0.22 10.0.0.23", ""} {
			rivals.Store(found)
			time.Sleep(2 * time.Minute)
			got := strings.Join(n.Notices.List(time.Now()), "; ")
			if strings.Contains(got, "http://svc:3000 (10.0.0.22, 10.0.0.23)") != (found != "") {
				t.Errorf("with the rivals %q, the notices are %q", found, got)
			}
		}
		testkit.OK(t, g.Stop())
	})
}
