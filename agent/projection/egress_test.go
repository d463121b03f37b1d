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

// recordingDialer records where it was asked to connect. It only connects to the test's own server, so that a broken
// guard cannot make the test reach a real metadata service.
type recordingDialer struct {
	transport.System
	server string // host:port

	mu sync.Mutex
	to []string
}

func (d *recordingDialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	d.mu.Lock()
	d.to = append(d.to, addr)
	d.mu.Unlock()
	if addr != d.server {
		return nil, errors.New("not the server of this test")
	}
	return d.System.DialContext(ctx, network, addr)
}

func TestForbiddenAddressIsRefusedThroughAProxy(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, "https://[::ffff:169.254.169.254]/keys", nil)
	var forbidden *egress.ForbiddenError
	if _, err := guardedClient(egress.New(&recordingDialer{})).Transport.(*http.Transport).Proxy(r); !errors.As(err, &forbidden) {
		t.Errorf("Proxy for the metadata address = %v, want ForbiddenError", err)
	}
}

// TestKeyServerCannotRedirectToCloudMetadata checks that a JWT key server cannot redirect the agent to the cloud metadata service,
// even if redirects were followed.
func TestKeyServerCannotRedirectToCloudMetadata(t *testing.T) {
	s := httptest.NewServer(http.RedirectHandler("http://169.254.169.254/latest/meta-data/", http.StatusFound))
	defer s.Close()
	for _, follow := range []bool{false, true} {
		d := &recordingDialer{server: s.Listener.Addr().String()}
		client := guardedClient(egress.New(d))
		if follow {
			client.CheckRedirect = nil
		}
		resp, err := client.Get(s.URL)
		var forbidden *egress.ForbiddenError
		switch {
		case follow && !errors.As(err, &forbidden):
			t.Errorf("Get that follows the redirect = %v, want ForbiddenError", err)
		case !follow && (err != nil || resp.StatusCode != http.StatusFound):
			t.Errorf("Get that does not follow the redirect = %v, %v; want 302", resp, err)
		}
		if resp != nil {
			_ = resp.Body.Close() // the body was only read, so the error does not matter
		}
		if diff := cmp.Diff([]string{strings.TrimPrefix(s.URL, "http://")}, d.to); diff != "" {
			t.Errorf("with follow %t the dialed addresses differ (-want +got):\n%s", follow, diff)
		}
	}
}
