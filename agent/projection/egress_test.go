package projection

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/egress"
	"github.com/ushercluster/usher/transport"
)

// dials records where it was asked to connect. It only connects to the test's own server, so that a broken
// guard cannot make the test reach a real metadata service.
type dials struct {
	transport.System
	server string // host:port

	mu sync.Mutex
	to []string
}

func (d *dials) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	d.mu.Lock()
	d.to = append(d.to, addr)
	d.mu.Unlock()
	if addr != d.server {
		return nil, errors.New("not the server of this test")
	}
	return d.System.DialContext(ctx, network, addr)
}

// TestNoProxyGoesThere checks that a forbidden address cannot be reached through a proxy either.
func TestNoProxyGoesThere(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, "https://[::ffff:169.254.169.254]/keys", nil)
	var forbidden *egress.ForbiddenError
	if _, err := guardedClient(egress.New(&dials{})).Transport.(*http.Transport).Proxy(r); !errors.As(err, &forbidden) {
		t.Errorf("%v", err)
	}
}

// TestRedirectToMetadata checks that a JWT key server cannot redirect the agent to the cloud metadata service, even if redirects
// were followed.
func TestRedirectToMetadata(t *testing.T) {
	s := httptest.NewServer(http.RedirectHandler("http://169.254.169.254/latest/meta-data/", http.StatusFound))
	defer s.Close()
	for _, follow := range []bool{false, true} {
		d := &dials{server: s.Listener.Addr().String()}
		client := guardedClient(egress.New(d))
		if follow {
			client.CheckRedirect = nil
		}
		resp, err := client.Get(s.URL)
		var forbidden *egress.ForbiddenError
		switch {
		case follow && !errors.As(err, &forbidden):
			t.Errorf("followed: %v", err)
		case !follow && (err != nil || resp.StatusCode != http.StatusFound):
			t.Errorf("not followed: %v, %v", resp, err)
		}
		if resp != nil {
			_ = resp.Body.Close() // the body was only read, so the error does not matter
		}
		if diff := cmp.Diff([]string{strings.TrimPrefix(s.URL, "http://")}, d.to); diff != "" {
			t.Errorf("follow %t: dialled (-want +got):\n%s", follow, diff)
		}
	}
}
